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
	otherAddress  string
	directory     string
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
	s.directory = directory
	s.chooseAddresses()
	file := s.configure(d)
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
	if d.hasNoOperator {
		return s.awaitSuccess(s.greet)
	}
	return s.connectToSystemAccount(d.document())
}

func (s *server) chooseAddresses() {
	for _, address := range []*string{&s.address, &s.otherAddress} {
		listener := must(net.Listen("tcp", "127.0.0.1:0"))
		defer listener.Close()
		*address = listener.Addr().String()
	}
}

// configure writes the configuration, and returns its file.
func (s *server) configure(d *deployment) string {
	file := filepath.Join(s.directory, "server.conf")
	check(os.WriteFile(file, []byte(d.configuration(d.document(), s)), 0o600))
	return file
}

// reload does not wait for the effect.
func (s *server) reload(d *deployment) {
	s.configure(d)
	check(s.process.Process.Signal(syscall.SIGHUP))
}

func (s *server) log() string {
	return string(must(os.ReadFile(filepath.Join(s.directory, "server.log"))))
}

// greet waits for the first byte of INFO.
func (s *server) greet() error {
	connection, err := net.DialTimeout("tcp", s.address, patience)
	if err != nil {
		return err
	}
	defer connection.Close()
	check(connection.SetReadDeadline(time.Now().Add(patience)))
	_, err = connection.Read(make([]byte, 1))
	return err
}

// credentials logs a client of nats.go in as the user in a part of the document.
func (d *document) credentials(part string) nats.Option {
	return nats.UserJWT(
		func() (string, error) { return d.token(part), nil },
		func(nonce []byte) ([]byte, error) { return d.signer(part + ".sub").sign(string(nonce)), nil })
}

func (s *server) connectToSystemAccount(tokens *document) error {
	return s.awaitSuccess(func() (err error) {
		s.system, err = nats.Connect("nats://"+s.address, tokens.credentials("administrator"), nats.NoReconnect(), nats.Timeout(patience))
		return err
	})
}

// awaitSuccess repeats an attempt while the server starts.
func (s *server) awaitSuccess(attempt func() error) (err error) {
	for deadline := time.Now().Add(patience); time.Now().Before(deadline); {
		if err = attempt(); err == nil {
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
