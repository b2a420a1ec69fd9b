// A program written against the key-value client of 0.13.0. Its argument is the cluster file of a
// new, running cluster with the `all` service.

use std::time::Duration;

use indelible::Cluster;
use indelible::services::kv::{Change, Condition, Error, KvClient, VALUE_BYTES_MAX};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let path = std::env::args().nth(1).ok_or("usage: kv_client CLUSTER_FILE")?;
    let client = KvClient::open(&Cluster::read(path.as_ref())?, Duration::from_secs(20))?;

    let first = client.put_if("app/color", "blue", Condition::Missing).await?;
    let found = client.get("app/color").await?.ok_or("the key is missing")?;
    let (key, value): (String, String) = (found.key, found.value);
    assert_eq!((&*key, &*value, found.is_json, found.slot), ("app/color", "blue", false, first));

    let mut watch = client.watch("app/").await?;
    assert!(matches!(watch.recv().await?, Change::Put(put) if put.value == "blue"));
    let second = client.put_if("app/color", "red", Condition::LastSlot(first)).await?;
    assert!(matches!(watch.recv().await?, Change::Put(put) if put.slot == second));

    let stale = client.delete_if("app/color", Condition::LastSlot(first)).await;
    assert!(matches!(stale, Err(Error::Conflict { last_slot: Some(slot), .. }) if slot == second));
    assert_eq!(client.list("app/").await?, [("app/color".to_owned(), second)]);
    client.delete("app/color").await?;
    assert_eq!(watch.recv().await?, Change::Delete("app/color".to_owned()));
    assert_eq!(client.get("app/color").await?, None);

    client.put("large", &"x".repeat(VALUE_BYTES_MAX)).await?;
    let too_large = client.put("large", &"x".repeat(VALUE_BYTES_MAX + 1)).await;
    assert!(matches!(too_large, Err(Error::ValueTooLarge)));
    assert!(matches!(client.put("a//b", "").await, Err(Error::InvalidKey(_))));
    client.close().await;
    println!("ok");
    Ok(())
}
