#!/bin/bash
# Runs the compiler or a test program, and appends a line to the file that CYGNET_TIMES names: the seconds of wall time,
# user time and system time, the package, and the crate or test. scripts/test/run.sh sets it up.
name="" kind="" previous=""
for argument; do
    case $previous in --crate-name | --exact) name=$argument ;; esac
    if [ "$argument" = --test ]; then kind=" (tests)"; fi
    previous=$argument
done
if [ -z "$name" ] || [ -z "${CARGO_PKG_NAME:-}" ]; then exec "$@"; fi

TIMEFORMAT="%R %U %S $CARGO_PKG_NAME $name$kind"
exec {errors}>&2
{ time "$@" 2>&"$errors" {errors}>&-; } 2>>"$CYGNET_TIMES"
