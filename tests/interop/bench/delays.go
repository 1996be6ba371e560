package main

import (
	"context"
	"flag"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"
)

// Both delays apply to every system alike.
var (
	fsyncDelay = flag.Duration("fsync", 0, "a delay for each fsync, such as 2ms; needs strace")
	roundTrip  = flag.Duration("round-trip", 0, "a round trip time between the servers, such as 1ms")
)

// withSlowDisk returns a command whose fsyncs return late. With -D, the server keeps its process ID.
func withSlowDisk(command []string) []string {
	if *fsyncDelay == 0 {
		return command
	}
	inject := fmt.Sprint("inject=fsync,fdatasync:delay_exit=", fsyncDelay.Microseconds())
	strace := []string{"strace", "-D", "-f", "-qq", "--seccomp-bpf", "-o", os.DevNull, "-e", "signal=none", "-e", "trace=fsync,fdatasync", "-e", inject}
	return append(strace, command...)
}

// distant returns the address at which a server's peers reach it, half a round trip away.
func distant(ctx context.Context, address string) string {
	if *roundTrip == 0 {
		return address
	}
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	context.AfterFunc(ctx, func() { listener.Close() })
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", address)
			if err != nil {
				near.Close()
				continue
			}
			go carry(near, far)
			go carry(far, near)
		}
	}()
	return listener.Addr().String()
}

// carry copies one direction of a connection, and delays its bytes without limiting their rate.
func carry(from, to net.Conn) {
	type packet struct {
		due   time.Time
		bytes []byte
	}
	packets := make(chan packet, 1<<14)
	go func() {
		defer close(packets)
		for buffer := make([]byte, 256<<10); ; {
			length, err := from.Read(buffer)
			if err != nil {
				return
			}
			packets <- packet{time.Now().Add(*roundTrip / 2), append([]byte(nil), buffer[:length]...)}
		}
	}()
	defer to.Close()
	for next := range packets {
		// Go's timers may be a millisecond late.
		for time.Now().Before(next.due) {
			left := syscall.NsecToTimespec(time.Until(next.due).Nanoseconds())
			_ = syscall.Nanosleep(&left, nil)
		}
		if _, err := to.Write(next.bytes); err != nil {
			from.Close()
		}
	}
}
