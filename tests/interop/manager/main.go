// Manages streams and consumers with both JetStream APIs of nats.go, and prints the results as one
// line of JSON. Its argument is the server's URL.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func main() {
	connection := must(nats.Connect(os.Args[1]))
	defer connection.Close()
	js := must(jetstream.New(connection))
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	seen := map[string]any{}
	failure := func(_ any, err error) string { return fmt.Sprint(err) }

	// A publish that follows a creation at once must not need a retry.
	for round, replicas := range []int{1, 3, 1, 3} {
		config := jetstream.StreamConfig{Name: "G", Subjects: []string{"g.>"}, Replicas: replicas}
		must(js.CreateStream(ctx, config))
		ack, err := js.Publish(ctx, "g.a", nil, jetstream.WithRetryAttempts(0))
		seen[fmt.Sprint("ack ", round)] = []any{ack, fmt.Sprint(err)}
		must(0, js.DeleteStream(ctx, "G"))
	}

	config := jetstream.StreamConfig{Name: "G", Subjects: []string{"g.>"}}
	stream := must(js.CreateOrUpdateStream(ctx, config))
	seen["stream"] = stream.CachedInfo()
	for _, subject := range []string{"g.a", "g.b", "g.a", "g.c"} {
		must(js.Publish(ctx, subject, []byte(subject)))
	}
	must(0, stream.DeleteMsg(ctx, 2))
	seen["details"] = must(stream.Info(ctx, jetstream.WithDeletedDetails(true), jetstream.WithSubjectFilter("g.*"))).State
	seen["by subject"] = must(js.StreamNameBySubject(ctx, "g.x"))
	seen["taken"] = failure(js.CreateStream(ctx, jetstream.StreamConfig{Name: "G"}))

	durable := jetstream.ConsumerConfig{Durable: "C", FilterSubject: "g.a"}
	seen["no consumer"] = failure(stream.UpdateConsumer(ctx, durable))
	seen["consumer"] = must(stream.CreateConsumer(ctx, durable)).CachedInfo()
	durable.MaxDeliver = 3
	seen["exists"] = failure(stream.CreateConsumer(ctx, durable))
	seen["updated"] = must(stream.UpdateConsumer(ctx, durable)).CachedInfo().Config
	seen["paused"] = must(stream.PauseConsumer(ctx, "C", time.Now().Add(time.Hour))).Paused
	seen["resumed"] = must(stream.ResumeConsumer(ctx, "C")).Paused

	// Scale up and down, and wait each time until the stream and its consumer have their replicas.
	for _, replicas := range []int{3, 1} {
		config.Replicas = replicas
		seen[fmt.Sprint("scaled to ", replicas)] = must(js.UpdateStream(ctx, config)).CachedInfo().Config
		for !scaled(ctx, stream, replicas) {
			must(0, ctx.Err())
			time.Sleep(50 * time.Millisecond)
		}
		seen[fmt.Sprint("kept with ", replicas)] = must(stream.Info(ctx)).State
	}

	legacy := must(connection.JetStream())
	seen["legacy consumer"] = must(legacy.AddConsumer("G", &nats.ConsumerConfig{Durable: "L", AckPolicy: nats.AckAllPolicy}))
	var names []string
	for info := range legacy.Consumers("G") {
		names = append(names, info.Name)
	}
	seen["consumers"] = names
	seen["legacy streams"] = must(legacy.AccountInfo()).Streams
	must(0, legacy.PurgeStream("G", &nats.StreamPurgeRequest{Keep: 1}))
	seen["legacy state"] = must(legacy.StreamInfo("G")).State
	must(0, legacy.DeleteStream("G"))
	seen["no stream"] = failure(js.Stream(ctx, "G"))
	must(0, json.NewEncoder(os.Stdout).Encode(seen))
}

// scaled reports whether the stream and its consumer each have a leader and current followers.
func scaled(ctx context.Context, stream jetstream.Stream, replicas int) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	info, err := stream.Info(ctx)
	if err != nil {
		return false
	}
	consumer, err := stream.Consumer(ctx, "C")
	if err != nil {
		return false
	}
	for _, cluster := range []*jetstream.ClusterInfo{info.Cluster, consumer.CachedInfo().Cluster} {
		if cluster.Leader == "" || len(cluster.Replicas) != replicas-1 {
			return false
		}
		for _, replica := range cluster.Replicas {
			if !replica.Current {
				return false
			}
		}
	}
	return true
}
