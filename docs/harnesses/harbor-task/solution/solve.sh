#!/bin/bash
python3 -c 'import sys; print(sum(map(int, sys.stdin)))' <"$INPUT" >sum.txt
