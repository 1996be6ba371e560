#!/bin/sh
# Usage: layout.sh PROGRAM ROOT
# Puts the image's files under ROOT, at the paths of the official image's scratch and Alpine variants.
set -eu
here=$(dirname "$0")
install -D "$1" "$2/usr/local/bin/jetwake"
install "$here/docker-entrypoint.sh" "$2/usr/local/bin/"
install -D -m 644 "$here/nats-server.conf" "$2/etc/nats/nats-server.conf"
ln -s jetwake "$2/usr/local/bin/nats-server"
ln -s usr/local/bin/jetwake "$2/nats-server"
# A file that is mounted at either path appears at both.
ln -s etc/nats/nats-server.conf "$2/nats-server.conf"
