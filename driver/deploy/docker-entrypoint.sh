#!/bin/sh
# Flags go to the server. Anything else is a command.
case "${1:--}" in
  -*) exec nats-server "$@" ;;
  *) exec "$@" ;;
esac
