# Prepares the workstation for a page about training, with local replacements for PyPI and Docker Hub.
# usage: . training.sh TOOLS PAGE START_COMMAND
set -e
tools=$1
name=${2#harnesses/}

# The machine has neither sudo nor a default route.
${3#sudo } --advertise-address desk
case $name in
training | verifiers | openenv) image=frameworks ;;
*) image=python ;;
esac
bossctl image import --name python:3.12 "$tools/$image.tar"

ln -s "$tools/docker-clients/bin/docker" /usr/local/bin/
export VIRTUAL_ENV=$tools/frameworks/$name
export PATH=$VIRTUAL_ENV/bin:$PATH
# Keeps bytecode out of the checkout.
export PYTHONPYCACHEPREFIX=$tools/frameworks/bytecode
# Without these, the frameworks contact public hosts.
export RAY_USAGE_STATS_ENABLED=0 HF_HUB_OFFLINE=1 MLFLOW_DISABLE_TELEMETRY=true GRADIO_ANALYTICS_ENABLED=False
# NeMo Gym needs Ray. Keep it on loopback, and keep it from probing the metadata services of clouds.
export RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER=0
echo '{}' > ~/ray_bootstrap_config.yaml
