#!/bin/sh
# For scripts/apt-install: starts, stops and creates nothing. Two more names link to this file.
exit 0
