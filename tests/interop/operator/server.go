package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
)

// A server is one process, with a connection to its system account.
type server struct {
	name, address string
	isJetwake     bool
	process       *exec.Cmd
	exited        chan struct{}
	system        *nats.Conn
}

var errExited = errors.New("the server has exited")

func startServer(d *deployment, isCandidate bool, parent string) (s *server, err error) {
	// Another process can take a free port before the server binds it.
	for range 3 {
		s = &server{name: "nats-server", isJetwake: isCandidate && !*isSelfTest, exited: make(chan struct{})}
		if isCandidate {
			s.name = "jetwake"
		}
		if err = s.start(d, must(os.MkdirTemp(parent, d.name+"-"+s.name+"-"))); !errors.Is(err, errExited) {
			break
		}
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", s.name, err)
	}
	return s, nil
}

func (s *server) start(d *deployment, directory string) error {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	s.address = listener.Addr().String()
	check(listener.Close())
	file, tokens := filepath.Join(directory, "server.conf"), d.document()
	check(os.WriteFile(file, []byte(d.configuration(tokens, s.address, directory)), 0o600))
	s.process = exec.Command(*referenceProgram, "-c", file)
	if s.isJetwake {
		s.process = exec.Command(*jetwakeProgram, "serve", "-c", file)
	}
	output := must(os.Create(filepath.Join(directory, "server.log")))
	defer output.Close()
	s.process.Stdout, s.process.Stderr = output, output
	s.process.Env = append(os.Environ(), "JETWAKE_NATS_DEFAULTS=true", "TZ=UTC")
	s.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := s.process.Start(); err != nil {
		return err
	}
	go func() {
		_ = s.process.Wait()
		close(s.exited)
	}()
	return s.connectToSystemAccount(tokens)
}

func (s *server) connectToSystemAccount(tokens *document) (err error) {
	credentials := nats.UserJWT(
		func() (string, error) { return tokens.token("administrator"), nil },
		func(nonce []byte) ([]byte, error) { return tokens.signer("administrator.sub").sign(string(nonce)), nil })
	for deadline := time.Now().Add(patience); time.Now().Before(deadline); {
		if s.system, err = nats.Connect("nats://"+s.address, credentials, nats.NoReconnect(), nats.Timeout(patience)); err == nil {
			return nil
		}
		select {
		case <-s.exited:
			return errExited
		case <-time.After(10 * time.Millisecond):
		}
	}
	s.stop()
	return err
}

func (s *server) stop() {
	if s.system != nil {
		s.system.Close()
	}
	_ = s.process.Process.Kill()
	<-s.exited
}
