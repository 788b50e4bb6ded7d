#!/bin/sh
# ucarp runs this with the interface and the address when it gives up the address.
exec ip address del "$2/32" dev "$1"
