FROM python:3.12
WORKDIR /app
ENV INPUT=/app/numbers.txt
COPY numbers.txt .
RUN echo 12 >>"$INPUT"
