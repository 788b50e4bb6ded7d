#!/bin/sh
# ucarp runs this with the interface and the address when it takes the address.
exec ip address replace "$2/32" dev "$1"
