#!/bin/bash
python3 -c 'from urllib.request import urlopen; print(sum(map(int, urlopen("http://db:8000/numbers.txt"))))' >sum.txt
