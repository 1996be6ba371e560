#!/usr/bin/env bash
# Plays the five scenarios of Jepsen's report on nats-server 2.12.1 on jetwake and on nats-server,
# and prints the acknowledged messages that each lost. Besides what jetstream.sh needs, it needs
# root, loop devices and mkfs.ext4. Its mounts are private, and end with it.
# Usage: jepsen.sh [-run REGEXP] [-systems REGEXP] [-runs 1]
exec unshare --mount bash "$(dirname "$0")/jetstream.sh" -jepsen -runs 1 "$@"
