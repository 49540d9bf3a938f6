# Sets up the private directories of a simulated machine. Runs in the machine's namespaces and directory.
set -eu
mkdir -p home services local/bin backups lib run/systemd/system etc/systemd/system
for name in passwd group nsswitch.conf ld.so.cache ssl alternatives ca-certificates localtime; do
    [ ! -e "/etc/$name" ] || cp -a "/etc/$name" etc/
done
cp "$BOSS_MANUAL/hosts" etc/hosts
cp "$BOSS_MANUAL/tools/"* local/bin/
for program in boss-server boss-node bossctl; do ln -s "$BOSS_PROGRAMS/$program" local/bin/; done
# The units that the packages install.
cp "$BOSS_UNITS"/* etc/systemd/system/
mount --bind etc /etc
# The private /var/lib would hide the guests' kernel.
if [ -d /var/lib/boss-kernel ]; then
    mkdir lib/boss-kernel
    mount --bind -o ro /var/lib/boss-kernel lib/boss-kernel
fi
mount --rbind lib /var/lib
mount --bind run /run
mount --bind local /usr/local
mount --bind backups /var/backups
