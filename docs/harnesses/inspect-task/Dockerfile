FROM python:3.12
RUN useradd --create-home agent
USER agent
WORKDIR /home/agent
