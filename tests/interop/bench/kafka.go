package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
)

const (
	// Three Kafka brokers with flush.messages=1.
	kafkaFlush system = "kafka-flush"
	// Three Kafka brokers with the default, which acknowledges before the fsync.
	kafkaDefault system = "kafka-default"
)

// The one workload that Kafka takes part in.
const kafkaWorkload = "batched"

func (s system) isKafka() bool { return s == kafkaFlush || s == kafkaDefault }

// java returns the command that runs one of Kafka's classes.
func java(class string, arguments ...string) []string {
	libraries := strings.TrimSpace(string(must(os.ReadFile(*kafkaClasspath))))
	return append([]string{"java", "-Xms1g", "-Xmx1g", "-cp", libraries, class}, arguments...)
}

// tool runs one of Kafka's tools to its end, and returns its output.
func (c *cluster) tool(class string, arguments ...string) string {
	command := java(class, arguments...)
	output, err := exec.CommandContext(c.ctx, command[0], command[1:]...).CombinedOutput()
	if err != nil {
		panic(fmt.Sprintf("%s: %v: %s", class, err, output))
	}
	return string(output)
}

// startKafka starts three processes that are both broker and controller.
func (c *cluster) startKafka() {
	free := freeAddresses(6)
	for i := range 3 {
		n := &node{name: fmt.Sprint("n", i+1), url: free[i]}
		n.data = filepath.Join(c.dir, n.name)
		settings := n.data + ".properties"
		check(os.WriteFile(settings, fmt.Appendf(nil,
			"process.roles=broker,controller\nnode.id=%d\nlog.dirs=%s\nlisteners=PLAINTEXT://%s,CONTROLLER://%s\n"+
				"controller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@%s,2@%s,3@%s\n",
			i+1, n.data, n.url, free[3+i], free[3], free[4], free[5]), 0o600))
		c.tool("kafka.tools.StorageTool", "format", "--cluster-id", "amV0d2FrZS1iZW5jaG1hcg", "--config", settings)
		n.arguments = java("kafka.Kafka", settings)
		c.nodes = append(c.nodes, n)
	}
	for _, n := range c.nodes {
		c.run(n)
	}
	c.await("three brokers are registered", func() bool {
		brokers := c.tool("org.apache.kafka.tools.ClusterTool", "list-endpoints", "--bootstrap-server", c.nodes[0].url)
		return strings.Count(brokers, "127.0.0.1") == 3
	})
}

var steadyRate = regexp.MustCompile(`steady state records sent, ([0-9.]+) records/sec`)

// produce runs Kafka's own performance client on one partition, and returns its best rate among
// the batch sizes. The JVMs first warm up on messages that are not counted.
func produce(c *cluster) []float64 {
	const warmUp = 3_000_000
	broker, count := c.nodes[0].url, scaled(batchedMessages)
	topic := []string{"--bootstrap-server", broker, "--create", "--topic", "S", "--partitions", "1",
		"--replication-factor", "3", "--config", "min.insync.replicas=2"}
	if c.system == kafkaFlush {
		topic = append(topic, "--config", "flush.messages=1")
	}
	c.tool("org.apache.kafka.tools.TopicCommand", topic...)
	best := 0.0
	for _, bytes := range []int{256 << 10, 1_000_000} {
		output := c.tool("org.apache.kafka.tools.ProducerPerformance", "--bootstrap-server", broker, "--topic", "S",
			"--num-records", fmt.Sprint(warmUp+count), "--warmup-records", fmt.Sprint(warmUp),
			"--record-size", "128", "--throughput", "-1",
			"--command-property", "acks=all", "linger.ms=10", fmt.Sprint("batch.size=", bytes))
		found := steadyRate.FindStringSubmatch(output)
		if found == nil || strings.Contains(output, "Exception") {
			panic("the producer failed: " + output)
		}
		best = max(best, must(strconv.ParseFloat(found[1], 64)))
	}
	return []float64{best}
}
