FROM localhost/debian-python:1
COPY shop.py schema.sql /app/
WORKDIR /app
