# Values that replace nats-server by jetwake in a release of NATS's Helm chart `nats`, version 2.14.
# They change nothing else: the servers, volumes and limits stay as you have set them.
#
# docs/kubernetes.md has the steps.

container:
  image:
    fullImageName: jetwake:latest
  merge:
    # The first start imports nats-server's store. `jetwake import --check` estimates the time.
    # The chart probes every 10 s, so this allows for an hour.
    startupProbe:
      failureThreshold: 360
