#!/bin/sh
curl -sf http://localhost:8053/ready >/dev/null
