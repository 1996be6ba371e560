# Values for NATS's Helm chart `nats`, version 2.14. No real Kubernetes has run them.
#
# Build the image from driver/deploy/Dockerfile, push it to your registry, and run:
#   helm upgrade --install nats nats/nats -f helm-values.yaml \
#     --set container.image.fullImageName=IMAGE
#
# Over a release that runs nats-server, first follow docs/kubernetes.md.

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
    # A first start on nats-server's volume imports it. `jetwake import --check` estimates the time.
    # The chart probes every 10 s, so this allows for an hour.
    startupProbe:
      failureThreshold: 360
