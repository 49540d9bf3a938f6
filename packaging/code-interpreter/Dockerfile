# An image for E2B's run_code, with Jupyter kernels for Python, JavaScript, TypeScript, R, Java and Bash:
#
#     bossctl build -t code-interpreter-v1 packaging/code-interpreter

ARG BASE=debian:12-slim
FROM $BASE

ENV LANG=C.UTF-8 PIP_BREAK_SYSTEM_PACKAGES=1 PIP_DISABLE_PIP_VERSION_CHECK=1 DENO_NO_UPDATE_CHECK=1

# Java does not install without the directory for manual pages, which slim images may lack.
RUN mkdir -p /usr/share/man/man1 && apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        ca-certificates curl default-jdk-headless git procps python-is-python3 python3-pip r-cran-irkernel sudo \
    && rm -rf /var/lib/apt/lists/*

# e2b-charts extracts the data of matplotlib figures. Later versions of matplotlib reject code that runs in E2B.
RUN pip install --no-cache-dir --ignore-installed \
    bash-kernel deno e2b-charts ipykernel jjava==1.0a8 'matplotlib==3.10.*' pandas pillow

RUN python -m bash_kernel.install --prefix /usr/local \
    && deno jupyter --install \
    && mv /root/.local/share/jupyter/kernels/deno /usr/local/share/jupyter/kernels/
