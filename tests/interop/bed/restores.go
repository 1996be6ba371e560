package main

import (
	"path/filepath"
	"strings"
	"sync"

	"github.com/nats-io/nats-server/v2/server"
)

// orderedRestores has a starting server restore its streams one at a time, by their names.
//
// nats-server restores them in parallel, and a stream takes requests before it has its stored time of creation.
// A source that asks in between finds its origin recreated, and copies all messages again.
type orderedRestores struct {
	server.Logger
	storeDir string
	// The values are channels, which close once that stream is restored.
	restored sync.Map
}

func restoreInOrder(running *server.Server, storeDir string) {
	running.SetLogger(&orderedRestores{Logger: running.Logger(), storeDir: storeDir}, false, false)
}

func (o *orderedRestores) signal(account, stream string) chan struct{} {
	signal, _ := o.restored.LoadOrStore([2]string{account, stream}, make(chan struct{}))
	return signal.(chan struct{})
}

// Noticef runs on the goroutine that restores the stream.
func (o *orderedRestores) Noticef(format string, values ...any) {
	switch {
	case strings.HasPrefix(format, "  Starting restore for stream"):
		account, stream := values[0].(string), values[1].(string)
		dir := filepath.Join(o.storeDir, server.JetStreamStoreDir, account, "streams")
		files, _ := filepath.Glob(filepath.Join(dir, "[^.]*", server.JetStreamMetaFile))
		for _, file := range files {
			if other := filepath.Base(filepath.Dir(file)); other < stream {
				<-o.signal(account, other)
			}
		}
	case strings.HasPrefix(format, "  Restored %s messages for stream"):
		close(o.signal(values[1].(string), values[2].(string)))
	}
	o.Logger.Noticef(format, values...)
}
