package main

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

func init() {
	workloads = append(workloads,
		workload{kafkaWorkload, []row{{"fast batches, 128 B, messages/s", "3x always, 1.5x Kafka"}}, fastBatch},
		workload{"delivery", []row{
			{"publish to delivery at 2,000/s, median µs", "1x the default"},
			{"the same, 99th percentile", "1x the default"}}, delivery},
		workload{"put-32", []row{{"key-value put, 32 clients, 1/s", "1x the default"}}, concurrentPuts},
		workload{"object", []row{{"object store, writing, MB/s", "1.3x the default"}}, objects})
}

const batchedMessages = 2_000_000

func fastBatch(c *cluster) []float64 {
	count := max(2, scaled(batchedMessages))
	must(c.js.CreateStream(c.ctx, jetstream.StreamConfig{Name: "S", Subjects: []string{"S.>"}, Replicas: 3, AllowBatchPublish: true}))
	c.connectToLeader("S")
	perSecond := c.publishBatch(count, func(number int) (string, []byte) { return "S.a", payload(number, 128) })
	if stored := c.awaitCurrent("S").State.Msgs; stored != uint64(count) {
		panic(fmt.Sprint("the stream has ", stored, " of ", count, " messages"))
	}
	return []float64{perSecond}
}

// publishBatch publishes one fast batch (ADR-50), with up to 16,384 messages unacknowledged, and
// returns the messages per second.
func (c *cluster) publishBatch(count int, message func(number int) (subject string, data []byte)) float64 {
	const window = 16_384
	inbox := c.nc.NewInbox()
	responses := must(c.nc.SubscribeSync(inbox + ".>"))
	// The response is a flow acknowledgement, or without a type the final one.
	next := func() (response struct {
		Type  string
		Seq   int
		Error json.RawMessage
	}) {
		data := must(responses.NextMsgWithContext(c.ctx)).Data
		check(json.Unmarshal(data, &response))
		if response.Error != nil || response.Type != "ack" && response.Type != "" {
			panic("the batch failed: " + string(data))
		}
		return response
	}
	start, acknowledged := time.Now(), 0
	for number := 1; number <= count; number++ {
		operation := ".1.$FI"
		switch number {
		case 1:
			operation = ".0.$FI"
		case count:
			operation = ".2.$FI"
		}
		subject, data := message(number)
		check(c.nc.PublishRequest(subject, inbox+".b.500.fail."+strconv.Itoa(number)+operation, data))
		for number < count && number-acknowledged >= window {
			acknowledged = next().Seq
		}
	}
	for next().Type != "" {
	}
	return float64(count) / time.Since(start).Seconds()
}

// delivery measures from each publish until a worker, which acknowledges it, has the message.
func delivery(c *cluster) []float64 {
	count := scaled(20_000)
	c.oneStream()
	consumer := must(c.js.CreateConsumer(c.ctx, "S", jetstream.ConsumerConfig{Durable: "C", AckPolicy: jetstream.AckExplicitPolicy}))
	var times []float64
	c.counted(count, func() { times = c.deliveryTimes(consumer, count) })
	slices.Sort(times)
	return []float64{times[count/2], times[count*99/100]}
}

func (c *cluster) deliveryTimes(consumer jetstream.Consumer, count int) (times []float64) {
	start := time.Now()
	go func() {
		// A failure shows as a missing delivery.
		for number := 0; number < count && c.ctx.Err() == nil; number++ {
			time.Sleep(time.Until(start.Add(200*time.Millisecond + time.Duration(number)*time.Second/2000)))
			_, _ = c.js.PublishAsync("S.a", append(binary.BigEndian.AppendUint64(nil, uint64(time.Since(start))), payload(number, 120)...))
		}
	}()
	c.consume(consumer, count, func(message jetstream.Msg) {
		sent := time.Duration(binary.BigEndian.Uint64(message.Data()))
		times = append(times, float64((time.Since(start) - sent).Microseconds()))
		check(message.Ack())
	})
	return times
}

func concurrentPuts(c *cluster) []float64 {
	must(c.js.CreateKeyValue(c.ctx, jetstream.KeyValueConfig{Bucket: "B", Replicas: 3}))
	c.awaitCurrent("KV_B")
	return []float64{c.bucketRate(scaled(100_000), func(bucket jetstream.KeyValue, number int) {
		must(bucket.Put(c.ctx, fmt.Sprint("k", number%10_000), payload(number, 128)))
	})}
}

func objects(c *cluster) []float64 {
	const size = 16 << 20
	must(c.js.CreateObjectStore(c.ctx, jetstream.ObjectStoreConfig{Bucket: "O", Replicas: 3}))
	c.connectToLeader("OBJ_O")
	store := must(c.js.ObjectStore(c.ctx, "O"))
	return []float64{size / 1e6 * rate(scaled(32), 1, func(number int) {
		must(store.Put(c.ctx, jetstream.ObjectMeta{Name: fmt.Sprint("o", number)}, bytes.NewReader(payload(number, size))))
	})}
}
