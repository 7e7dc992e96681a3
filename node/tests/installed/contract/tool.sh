#!/bin/sh
# Needs $2 seconds after SIGTERM to save its state in the file $1.
trap 'sleep "$2"; touch "saved/$1"; exit 1' TERM
touch "$1.ready"
while :; do sleep 0.1; done
