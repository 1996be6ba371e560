//! A whole node as the replica under test.

use jetwake::event::Request;
use jetwake_sim::internals::lone::{Append, Lone, LoneDisk, Message};

use super::*;

impl Replica for Lone {
    fn config(&self) -> &Config {
        self.config()
    }
    fn receive(&mut self, from: Option<PeerId>, at: Subject, reply: Option<Subject>, data: Bytes) {
        self.receive(from, at, reply, data);
    }
    fn wait(&mut self, duration: Duration) {
        self.wait(duration);
    }
    fn sent(&mut self) -> Vec<Sent> {
        let of_catchups = self.sent().into_iter().filter_map(|sent| {
            let Message::Other(payload) = sent.message else { return None };
            Some(Sent { to: sent.to, subject: sent.subject, reply: sent.reply, payload })
        });
        of_catchups.collect()
    }
    fn messages(&self) -> &BTreeMap<Sequence, Bytes> {
        self.disk.store().messages()
    }
    fn mark(&self) -> Option<StoreMark> {
        self.disk.store().mark()
    }
    fn describe(&mut self) -> String {
        format!("{:?}, {:?}", self.status(), self.reports())
    }
}

impl Receiving for Lone {
    fn follow(settings: Config) -> Self {
        let mut node = Self::start_with(
            settings,
            LoneDisk::default(),
            jetwake_sim::internals::lone::shared_setup(),
        );
        let leader = Append::by("n2", 1).after(1, COVERED).commit(COVERED);
        node.hear(&leader);
        node.feed(&leader.snapshot(snapshot().state.to_bytes(), &MEMBERS));
        node
    }
    fn heartbeat(&mut self) {
        let term = self.status().term.max(Term::new(1)).get();
        self.hear(&Append::by("n2", term).after(1, COVERED).commit(COVERED));
    }
    fn restart(&mut self) {
        self.restart();
    }
}

impl Serving for Lone {
    fn lead(settings: Config) -> Self {
        let mut node = Self::start_with(
            settings,
            LoneDisk::default(),
            jetwake_sim::internals::lone::shared_setup(),
        );
        node.elect(&["n2"]);
        node
    }
    fn publish(&mut self, payload: &[u8]) {
        let payload = Bytes::copy_from_slice(payload);
        self.request(Request::Publish { subject: "s.1".into(), header: Bytes::new(), payload });
    }
    fn delete(&mut self, sequence: Sequence) {
        self.request(Request::Delete { sequence, no_erase: false });
    }
    fn commit(&mut self) {
        for _ in 0..4 {
            let status = self.status();
            if status.role != Some(jetwake::command::Role::Leader) {
                break;
            }
            self.acknowledge("n2", status.term.get(), status.last.index.get());
        }
    }
    fn in_flight(&self) -> u64 {
        self.node().catchup_bytes()
    }
}
