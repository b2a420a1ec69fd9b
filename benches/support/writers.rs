//! A steady load, whose rate a bench samples.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use indelible::client::Client;
use indelible::internals::tools::local::LocalCluster;
use tokio::task::JoinHandle;
use tokio::time::sleep;

const WARM_UP: Duration = Duration::from_millis(750);

/// Clients that write until this value is dropped.
pub(crate) struct Writers {
    acknowledged: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

impl Writers {
    pub(crate) fn start(cluster: &LocalCluster, clients: usize, bytes: usize) -> Writers {
        let acknowledged = Arc::new(AtomicU64::new(0));
        let (config, counter) = (cluster.cluster().clone(), Arc::clone(&acknowledged));
        let count = move |_| _ = counter.fetch_add(1, Ordering::Relaxed);
        let load = super::load(clients, bytes, u64::MAX);
        let writing = load.run(move || Client::connect(&config), count);
        Writers { acknowledged, task: tokio::spawn(async { drop(writing.await) }) }
    }

    pub(crate) fn count(&self) -> f64 {
        self.acknowledged.load(Ordering::Relaxed) as f64
    }

    /// Returns the acknowledgements per second, after a warm-up.
    pub(crate) async fn rate(&self, window: Duration) -> f64 {
        sleep(WARM_UP).await;
        let (first, began) = (self.count(), Instant::now());
        sleep(window).await;
        (self.count() - first) / began.elapsed().as_secs_f64()
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.task.abort();
    }
}
