# Values for a new cluster under NATS's Helm chart `nats`, version 2.14. No real Kubernetes has run them.
#
# Build the image from driver/deploy/Dockerfile, push it to your registry, and run:
#   helm upgrade --install nats nats/nats -f helm-values.yaml \
#     --set container.image.fullImageName=IMAGE
#
# They set sizes and limits. For a release that runs nats-server, use helm-swap-values.yaml instead.

config:
  cluster:
    enabled: true
    replicas: 3
  jetstream:
    enabled: true
    fileStore:
      pvc:
        size: 10Gi
      # The chart's default is the volume's size. jetwake needs a part of the volume for its logs.
      maxSize: 7Gi

container:
  image:
    fullImageName: jetwake:latest
  # The server sizes its logs and caches to the memory limit.
  resources:
    requests:
      cpu: "1"
      memory: 1Gi
    limits:
      memory: 1Gi
  merge:
    # A server with an empty volume copies its replicas before it passes this probe.
    # The chart probes every 10 s, so this allows for an hour.
    startupProbe:
      failureThreshold: 360
