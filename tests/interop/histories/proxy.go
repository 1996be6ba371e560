package main

import (
	"bytes"
	"net"
	"sync/atomic"
	"time"
)

// The name of the server that has dialed is within so many bytes of a connection.
const helloBytes = 4096

// proxy forwards the other servers' connections to one, and returns the address for them.
func (c *cluster) proxy(to *server) string {
	listener := must(net.Listen("tcp", c.nextAddress()))
	go func() {
		for {
			go c.forward(must(listener.Accept()), to)
		}
	}()
	return listener.Addr().String()
}

func (c *cluster) forward(dialer net.Conn, to *server) {
	defer dialer.Close()
	target, err := net.Dial("tcp", to.routes)
	if err != nil {
		return
	}
	defer target.Close()
	var from atomic.Pointer[server]
	var hello []byte
	isCut := func() bool {
		return to.isIsolated.Load() || from.Load() != nil && from.Load().isIsolated.Load()
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		pipe(target, dialer, isCut, func([]byte) {})
	}()
	pipe(dialer, target, isCut, func(data []byte) {
		if from.Load() != nil || len(hello) > helloBytes {
			return
		}
		hello = append(hello, data...)
		for _, s := range c.all {
			if s != to && bytes.Contains(hello, []byte(s.name)) {
				from.Store(s)
			}
		}
	})
	<-ended
}

// pipe copies one direction of a connection until it ends, and waits while the network is cut.
func pipe(from, to net.Conn, isCut func() bool, observe func([]byte)) {
	defer to.(*net.TCPConn).CloseWrite()
	buffer := make([]byte, 32<<10)
	for {
		length, err := from.Read(buffer)
		observe(buffer[:length])
		for isCut() {
			time.Sleep(5 * time.Millisecond)
		}
		if _, failure := to.Write(buffer[:length]); err != nil || failure != nil {
			return
		}
	}
}
