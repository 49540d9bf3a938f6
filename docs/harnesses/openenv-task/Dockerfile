FROM python:3.12
RUN pip install openenv==0.10.0
WORKDIR /app
COPY server.py .
# Compiles the modules now, because OpenEnv waits only 30 seconds for the server.
RUN python3 -c 'import server, uvicorn'
CMD ["python3", "-m", "uvicorn", "server:app", "--host", "0.0.0.0", "--port", "8000"]
