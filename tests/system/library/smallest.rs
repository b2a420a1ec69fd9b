//! The first program of `docs/service.md`. It is only compiled, because it has a fixed port.

#![allow(dead_code, clippy::print_stdout, reason = "a whole program")]

use indelible::{Archive, Client, Cluster, Context, NodeId, StateMachine, Storage, server};

struct Counter(u64);

impl StateMachine for Counter {
    fn apply(&mut self, _: &mut Context<'_>, _command: &[u8]) -> Vec<u8> {
        self.0 += 1;
        self.0.to_string().into()
    }
    fn query(&self, _query: &[u8], _: &Archive) -> Vec<u8> {
        self.0.to_string().into()
    }
    fn snapshot(&self) -> Vec<u8> {
        self.0.to_le_bytes().into()
    }
    fn restore(&mut self, snapshot: &[u8]) {
        self.0 = u64::from_le_bytes(snapshot.try_into().expect("8 bytes"));
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = Cluster::from_addresses("counter", &["127.0.0.1:7100".to_owned()])?;
    let storage = Storage::open_or_format("store".as_ref(), &cluster, NodeId(0))?;
    let client = Client::connect(&cluster);
    let call = async { client.submit("add one".into()).await?.reply().await };
    tokio::select! {
        ended = server::run_member(&cluster, storage, Counter(0), std::future::pending()) => ended?,
        reply = call => println!("{:?}", reply?.body),
    }
    Ok(())
}
