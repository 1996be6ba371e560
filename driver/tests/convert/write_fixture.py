#!/usr/bin/env python3
"""Writes cluster.tar.gz with `jetwake node` of release 0.4.0: write_fixture.py JETWAKE NATS_SERVER

The archive has the directories n1 to n3 after SIGKILL, the `key` of n1 and n2, and `expected.json`
with what the old nodes have acknowledged. main.rs describes the streams.
"""
import json, os, signal, socket, subprocess, sys, tempfile, time

JETWAKE, NATS_SERVER = map(os.path.abspath, sys.argv[1:])
ARCHIVE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "cluster.tar.gz")
NAMES, CLIENTS, LEAVES, ROUTES = ["n1", "n2", "n3"], 9710, 9711, 9712
HUB = f"""listen: 127.0.0.1:{CLIENTS}
leafnodes {{ listen: 127.0.0.1:{LEAVES} }}
accounts {{ OPS {{ users: [{{ user: ops, password: p }}] }}, SHOP {{ users: [{{ user: shop, password: p }}] }} }}
default_js_domain {{ OPS: "", SHOP: "" }}
"""
SETTINGS = f"""insecure_plaintext = true
nats_leaf = "nats://ops:p@127.0.0.1:{LEAVES}"
peers = {{ n1 = "127.0.0.1:{ROUTES}", n2 = "127.0.0.1:{ROUTES + 1}", n3 = "127.0.0.1:{ROUTES + 2}" }}
jetstream.accounts.SHOP.leaf = {{ user = "shop", password = "p" }}
stream = [
  {{ name = "ORDERS", subjects = ["orders.>"], description = "all orders", metadata = {{ team = "sales" }}, max_bytes = "1MB", duplicate_window = "36500d", allow_rollup_hdrs = true }},
  {{ name = "LATEST", subjects = ["latest.*"], max_msgs_per_subject = 1 }},
  {{ name = "PAIR", subjects = ["pair"], servers = ["n1", "n2"], subject_transform = {{ src = "pair", dest = "pair.stored" }} }},
  {{ name = "EMPTY", subjects = ["empty"], first_seq = 500 }},
  {{ name = "PURGED", subjects = ["purged"] }},
  {{ name = "SEALED", subjects = ["sealed"], sealed = true }},
]
"""


class Client:
    def __init__(self, user):
        self.socket, self.count = socket.create_connection(("127.0.0.1", CLIENTS)), 0
        self.socket.sendall(b'CONNECT {"user":"%s","pass":"p","headers":true,"verbose":false}\r\nSUB in.* 1\r\n' % user.encode())
        self.input = b""

    def send(self, subject, body=b"", header=""):
        self.count += 1
        body = body if isinstance(body, bytes) else json.dumps(body).encode()
        header = f"NATS/1.0\r\n{header}\r\n\r\n".encode() if header else b""
        self.socket.sendall(f"HPUB {subject} in.{self.count} {len(header)} {len(header + body)}\r\n".encode() + header + body + b"\r\n")

    def receive(self):
        """The reply subject and the payload of the next message for the last request."""
        self.socket.settimeout(3)
        while True:
            line, found, rest = self.input.partition(b"\r\n")
            words = line.decode().split()
            size = int(words[-1]) + 2 if found and words[0] in ("MSG", "HMSG") else 0
            if not found or len(rest) < size:
                self.input += self.socket.recv(1 << 16)
                continue
            self.input = rest[size:]
            if words == ["PING"]:
                self.socket.sendall(b"PONG\r\n")
            elif size and (words[1] == f"in.{self.count}" or words[3].startswith("$JS.ACK")):
                return words[3], rest[: size - 2]

    def ask(self, subject, body=b"", header=""):
        self.send(subject, body, header)
        response = json.loads(self.receive()[1])
        assert "error" not in response or response["error"]["err_code"] == 10037, (subject, response)
        return response

    def api(self, call, body=b""):
        return self.ask(f"$JS.API.{call}", body)

    def leader(self, stream):
        for _ in range(40):
            try:
                if leader := self.api(f"STREAM.INFO.{stream}")["cluster"].get("leader"):
                    return leader
            except (TimeoutError, AssertionError):
                time.sleep(0.5)
        raise TimeoutError(stream)

    def describe(self, stream):
        self.leader(stream)
        info = self.api(f"STREAM.INFO.{stream}")
        state = {key: info["state"][key] for key in ("messages", "bytes", "first_seq", "last_seq")}
        sequences = range(max(state["first_seq"], 1), state["last_seq"] + 1)
        messages = [self.api(f"STREAM.MSG.GET.{stream}", {"seq": seq}).get("message") for seq in sequences]
        return {"config": info["config"], "state": state, "messages": list(filter(None, messages))}

    def create(self, stream):
        """A stream with five messages. Its consumer has taken three, and acknowledged two."""
        self.api(f"STREAM.CREATE.{stream}", {"name": stream, "subjects": [stream], "num_replicas": 3})
        self.api(f"CONSUMER.CREATE.{stream}.worker", {"stream_name": stream, "config": {"durable_name": "worker", "ack_policy": "explicit"}})
        for number in range(5):
            self.ask(stream, b"job %d" % number)
        for number in range(3):
            self.send(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.worker", b"1")
            reply, _ = self.receive()
            if number < 2:
                self.send(reply, b"+ACK")
                self.receive()


def start(name):
    key = ["--encryption-key-file", "key"] if name != "n3" else []
    listen = f"127.0.0.1:{ROUTES + NAMES.index(name)}"
    running[name] = subprocess.Popen([JETWAKE, "node", "--config", "node.toml", "--name", name, "--dir", name, "--listen", listen, *key], stderr=subprocess.DEVNULL)


def kill(*names):
    for name in names:
        running[name].kill()
        running.pop(name).wait()


def strand(stream, requests):
    """Kills all nodes, after the stream's leader alone has logged these requests. Returns that leader."""
    leader = ops.leader(stream)
    others = [name for name in NAMES if name != leader and name in running]
    for name in others:
        running[name].send_signal(signal.SIGSTOP)
    time.sleep(0.1)
    for request in requests:
        ops.send(*request)
        time.sleep(0.02)
    time.sleep(0.3)
    kill(leader, *others)
    return leader


os.chdir((work := tempfile.TemporaryDirectory()).name)
for file, text in {"hub.conf": HUB, "node.toml": SETTINGS, "key": "a key for tests, which protects nothing"}.items():
    with open(os.open(file, os.O_WRONLY | os.O_CREAT, 0o600), "w") as out:
        out.write(text)
running = {"hub": subprocess.Popen([NATS_SERVER, "-c", "hub.conf"], stderr=subprocess.DEVNULL)}
try:
    time.sleep(2)
    ops, shop = Client("ops"), Client("shop")
    for name in NAMES:
        start(name)
    time.sleep(15)
    ops.create("JOBS"), shop.create("CARTS")
    for number in range(1, 41):
        ops.ask(f"orders.{number % 4}", b"order %d" % number, f"Nats-Msg-Id: id{number}")
        ops.ask("pair", b"pair %d" % number), ops.ask("purged", b"gone")
    ops.api("STREAM.PURGE.PURGED")
    expected = {name: ops.describe(name) for name in ("PAIR", "EMPTY", "PURGED", "SEALED", "JOBS")}
    expected["SHOP/CARTS"] = shop.describe("CARTS")

    former = strand("ORDERS", [("orders.lost", b"never committed")] * 30)
    for name in set(NAMES) - {former}:
        start(name)
    ops.leader("ORDERS"), ops.leader("LATEST")
    ops.ask("orders.1", b"replaces its subject", "Nats-Rollup: sub")
    ops.ask("orders.2", b"deleted last message")
    ops.api("STREAM.PURGE.ORDERS", {"seq": 4})
    for seq in (10, 42):
        ops.api("STREAM.MSG.DELETE.ORDERS", {"seq": seq, "no_erase": True})
    for key in "abc":
        ops.ask(f"latest.{key}", b"first")
    expected |= {name: ops.describe(name) for name in ("ORDERS", "LATEST")}
    strand("LATEST", [("latest.a", b"second"), ("$JS.API.STREAM.MSG.DELETE.LATEST", {"seq": 2, "no_erase": True})])
finally:
    kill(*running)
with open("expected.json", "w") as out:
    json.dump(expected, out)
subprocess.run(["tar", "--owner=0", "--group=0", "--sparse", "-czf", ARCHIVE, "key", "expected.json", *NAMES], check=True)
