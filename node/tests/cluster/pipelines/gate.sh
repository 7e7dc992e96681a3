#!/bin/sh
# Says that step $2 has begun, and waits while the test holds it.
echo >>"$1/$2.began"
while [ -e "$1/$2.held" ]; do sleep 0.05; done
