package main

import (
	"bufio"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"
)

// A signer is an nkey that keeps its expanded key, which the library derives anew for each signature.
type signer struct {
	nkeys.KeyPair
	public  string
	private ed25519.PrivateKey
}

func newSigner(kind nkeys.PrefixByte) *signer {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	check(err)
	return &signer{must(nkeys.FromRawSeed(kind, private.Seed())), string(must(nkeys.Encode(kind, public))), private}
}

func (s *signer) PublicKey() (string, error)        { return s.public, nil }
func (s *signer) Sign(input []byte) ([]byte, error) { return ed25519.Sign(s.private, input), nil }

// An operatorServer is one server in operator mode with a full resolver.
type operatorServer struct {
	*node
	operator *signer
	// The resolver's directory.
	accounts string
}

// newOperatorServer configures a server without a cluster, and does not start it.
func (c *cluster) newOperatorServer(name string, hasJetStream bool) operatorServer {
	n := &node{name: name, url: freeAddresses(1)[0], data: filepath.Join(c.dir, name)}
	s := operatorServer{n, newSigner(nkeys.PrefixByteOperator), filepath.Join(n.data, "accounts")}
	// These keep jetwake's files in the run's directory, also without a store_dir.
	n.environment = []string{"JETWAKE_NATS_DEFAULTS=true", "TMPDIR=" + n.data}
	check(os.MkdirAll(s.accounts, 0o700))
	claims := jwt.NewOperatorClaims(s.operator.public)
	claims.SystemAccount = s.addAccount(false).public
	config := fmt.Sprintf("listen: %q\noperator: %q\nsystem_account: %q\nresolver { type: full, dir: %q }\n",
		n.url, must(claims.Encode(s.operator)), claims.SystemAccount, s.accounts)
	if hasJetStream {
		config += c.jetStreamBlock(n)
	} else {
		// Unlike nats-server, jetwake serve has JetStream by default.
		config += "jetstream: disabled\n"
	}
	n.arguments = c.serverCommand(n.name, config)
	c.nodes = append(c.nodes, n)
	return s
}

// addAccount writes an account to the resolver's directory, which the server reads when it starts.
func (s operatorServer) addAccount(hasJetStream bool) *signer {
	account := newSigner(nkeys.PrefixByteAccount)
	claims := jwt.NewAccountClaims(account.public)
	if hasJetStream {
		claims.Limits.JetStreamLimits = jwt.JetStreamLimits{
			MemoryStorage: jwt.NoLimit, DiskStorage: jwt.NoLimit, Streams: jwt.NoLimit, Consumer: jwt.NoLimit}
	}
	check(os.WriteFile(filepath.Join(s.accounts, account.public+".jwt"), []byte(must(claims.Encode(s.operator))), 0o600))
	return account
}

// runUntilLogin starts the server, and waits until it admits a user.
func (c *cluster) runUntilLogin(s operatorServer, user credentials) {
	c.run(s.node)
	c.await("the server admits a user", func() bool { return user.logIn(s.url) == nil })
}

type credentials struct {
	token string
	key   *signer
}

func newUser(account *signer) credentials {
	key := newSigner(nkeys.PrefixByteUser)
	return credentials{must(jwt.NewUserClaims(key.public).Encode(account)), key}
}

// logIn connects, signs the nonce, waits for the PONG, and disconnects. It costs less than nats.go.
func (user credentials) logIn(address string) error {
	connection, err := net.Dial("tcp", address)
	if err != nil {
		return err
	}
	defer connection.Close()
	// A reset leaves no port in TIME_WAIT, of which there are too few for a run.
	_ = connection.(*net.TCPConn).SetLinger(0)
	_ = connection.SetDeadline(time.Now().Add(10 * time.Second))
	reader := bufio.NewReaderSize(connection, 1024)
	line, err := reader.ReadString('\n')
	var info struct{ Nonce string }
	if err != nil || json.Unmarshal([]byte(strings.TrimPrefix(line, "INFO")), &info) != nil {
		return fmt.Errorf("expected INFO, but read %q: %v", line, err)
	}
	signature := base64.RawURLEncoding.EncodeToString(must(user.key.Sign([]byte(info.Nonce))))
	request := `CONNECT {"verbose":false,"protocol":1,"jwt":"` + user.token + `","sig":"` + signature + "\"}\r\nPING\r\n"
	if _, err = connection.Write([]byte(request)); err != nil {
		return err
	}
	for err == nil && strings.HasPrefix(line, "INFO") {
		line, err = reader.ReadString('\n')
	}
	if line != "PONG\r\n" {
		return fmt.Errorf("expected PONG, but read %q: %v", line, err)
	}
	return nil
}
