//! A TCP proxy that limits the bandwidth, adds a delay, and counts the bytes.
//!
//! All connections through one proxy share its bandwidth, in each direction separately. The proxy
//! reads no faster than it forwards, so a sender that is too fast fills its own socket. It uses the
//! standard library only, because benchmarks include this file too.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// The maximum size of one read, in bytes. A fast link reads what it carries in a millisecond.
const PACKET_BYTES: usize = 4096;

/// The time for which the proxy reads ahead, so that a late thread leaves the link busy.
const READ_AHEAD: Duration = Duration::from_millis(20);

/// A running proxy. Dropping it closes its port, and each connection at its next packet.
pub(crate) struct Throttle {
    address: SocketAddr,
    link: Arc<Link>,
}

struct Link {
    bytes_per_second: u64,
    delay: Duration,
    /// The time at which each direction has sent everything that was read.
    idle_at: [Mutex<Instant>; 2],
    carried: AtomicU64,
    is_closed: AtomicBool,
}

impl Throttle {
    /// Like [`Throttle::between`], for two ports on the loopback address.
    pub(crate) fn start(
        listen: u16,
        target: u16,
        bytes_per_second: u64,
        delay: Duration,
    ) -> io::Result<Throttle> {
        let [listen, target] = [listen, target].map(|port| (Ipv4Addr::LOCALHOST, port).into());
        Throttle::between(listen, target, bytes_per_second, delay)
    }

    /// Forwards connections from `listen` (port 0 for any) to `target`. Each direction has this
    /// bandwidth and this delay, so a round trip takes twice the delay.
    pub(crate) fn between(
        listen: SocketAddr,
        target: SocketAddr,
        bytes_per_second: u64,
        delay: Duration,
    ) -> io::Result<Throttle> {
        let listener = TcpListener::bind(listen)?;
        let link = Arc::new(Link {
            bytes_per_second,
            delay,
            idle_at: [Instant::now(); 2].map(Mutex::new),
            carried: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
        });
        let throttle = Throttle { address: listener.local_addr()?, link: Arc::clone(&link) };
        thread::spawn(move || {
            for caller in listener.incoming().take_while(|_| !link.is_closed()).flatten() {
                // If the target is down, the caller sees its connection close.
                let _ = link.connect(caller, target);
            }
        });
        Ok(throttle)
    }

    /// The address at which the proxy listens.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// The number of bytes that have entered the link, in both directions together.
    pub(crate) fn carried(&self) -> u64 {
        self.link.carried.load(Ordering::Relaxed)
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        self.link.is_closed.store(true, Ordering::Relaxed);
        // Wakes the thread that accepts.
        let _ = TcpStream::connect(self.address());
    }
}

impl Link {
    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    fn connect(self: &Arc<Link>, caller: TcpStream, target: SocketAddr) -> io::Result<()> {
        let target = TcpStream::connect(target)?;
        let ends = [(caller.try_clone()?, target.try_clone()?), (target, caller)];
        for (direction, (from, to)) in ends.into_iter().enumerate() {
            to.set_nodelay(true)?;
            let (link, (packets, in_flight)) = (Arc::clone(self), mpsc::sync_channel(1024));
            thread::spawn(move || link.read(from, direction, &packets));
            thread::spawn(move || deliver(&in_flight, to));
        }
        Ok(())
    }

    /// Reads at the rate of the link, and passes on each packet with the time of its arrival.
    fn read(&self, mut from: TcpStream, direction: usize, packets: &mpsc::SyncSender<Packet>) {
        let mut buffer =
            vec![0; (self.bytes_per_second as usize / 1000).clamp(PACKET_BYTES, 1 << 16)];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let takes = Duration::from_secs_f64(length as f64 / self.bytes_per_second as f64);
            let sent_at = {
                let mut idle_at = self.idle_at[direction].lock().expect("no thread panics");
                *idle_at = Instant::now().max(*idle_at) + takes;
                *idle_at
            };
            self.carried.fetch_add(length as u64, Ordering::Relaxed);
            let packet = (sent_at + self.delay, buffer[..length].to_vec());
            if self.is_closed() || packets.send(packet).is_err() {
                return;
            }
            thread::sleep(sent_at.saturating_duration_since(Instant::now() + READ_AHEAD));
        }
    }
}

/// The time of arrival, and the bytes.
type Packet = (Instant, Vec<u8>);

/// Writes each packet at its time, and closes the connection after the last one.
fn deliver(in_flight: &mpsc::Receiver<Packet>, mut to: TcpStream) {
    for (arrival, bytes) in in_flight {
        thread::sleep(arrival.saturating_duration_since(Instant::now()));
        if to.write_all(&bytes).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}
