//! The routes that read or follow the events of topics, and that list the topics.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use utoipa::{IntoParams, ToSchema};

use super::super::backend::{FILLED_BYTES, QUERIES_MAX};
use super::super::caller::Caller;
use super::super::error::Error;
use super::super::input::{Params, Segments, lossy};
use super::super::lines::{LIMIT_DEFAULT, page_limit};
use super::super::position::{self, LogName, Position};
use super::super::rights::{Access, Area};
use super::super::service::ServiceClient;
use super::super::start::Start;
use super::super::stream::{self, Batch, Feed, Item, Source};
use super::super::unused::NoBody;
use super::super::{Gateway, sse};
use super::{ask, selection};
use crate::paxos::Slot;
use crate::services::all::topics::{self, Answer, Data, Query, Selection};
use crate::wire::client::Entry;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(in super::super) struct ReadParams {
    /// The first slot. By default, a page begins with the history, and a stream at its end.
    #[param(value_type = Option<u64>)]
    from: Option<Position>,
    /// The `log` of the answer that gave `from`. A position of another log is then refused.
    #[param(value_type = Option<String>, pattern = "^([0-9a-f]{6})+$")]
    log: Option<LogName>,
    /// In place of `from`: begins with the newest events, this many.
    #[param(minimum = 1, maximum = 1000)]
    last: Option<usize>,
    /// In place of `from`: begins at this time, in milliseconds since 1970.
    since_ms: Option<u64>,
    /// The maximum number of events in a page; by default `last`, or else 100. A stream ignores it.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(in super::super) struct ListParams {
    /// Lists only names that begin with this text.
    prefix: Option<String>,
    /// The `next` of the previous page.
    after: Option<String>,
}

/// An event of a topic.
#[derive(Serialize, ToSchema)]
struct Event {
    /// The position in the log. Slots ascend across all topics, with gaps.
    slot: u64,
    topic: String,
    sender: String,
    /// The log time in milliseconds since 1970.
    time_ms: u64,
    /// The JSON value as it was sent, or the text as a string.
    #[schema(value_type = Value)]
    data: Box<RawValue>,
}

/// A page of events, ascending by slot.
#[derive(Default, Serialize, ToSchema)]
struct Events {
    events: Vec<Event>,
    /// The value of `from` for the next page, or for a stream.
    next: u64,
    /// Whether more events may follow. A page may be short or empty although they do.
    more: bool,
    /// The name of the log: the value of `log` for the next page.
    log: String,
}

#[derive(Serialize, ToSchema)]
struct Topic {
    name: String,
    /// The slot of the topic's last event.
    last_slot: u64,
}

/// A page of topics, ascending by name.
#[derive(Serialize, ToSchema)]
struct Topics {
    topics: Vec<Topic>,
    /// The value of `after` for the next page; null at the end.
    #[schema(required)]
    next: Option<String>,
}

/// The events of some topics, as the source of a stream.
struct TopicSource(Selection);

/// Read a page of events, or follow them
///
/// With `Accept: text/event-stream`, the answer is an endless stream of server-sent events, as for
/// lines. The data of each unnamed event is an `Event`.
#[utoipa::path(
    get, path = "/v1/topics/{names}/events", operation_id = "read_events",
    params(
        ("names" = String, Path, min_length = 1, example = "orders", description = "The names of \
            topics, with commas between them. A name may end in `*`."),
        ReadParams,
        ("Last-Event-ID" = Option<String>, Header, nullable = false,
            description = "The id of an event: resumes a stream, whatever the query says."),
    ),
    responses(
        (status = 200, description = "Every event that was acknowledged before the call counts.",
            content((Events = "application/json"), ("text/event-stream"))),
        (status = 409, description = "The position is of another log.", body = Error),
        (status = 410, description = "Retention has cut events after the position.", body = Error),
    )
)]
pub(in super::super) async fn events(
    State(gateway): State<Arc<Gateway>>,
    caller: Caller,
    Segments(names): Segments<String>,
    Params(ReadParams { from, log, last, since_ms, limit }): Params<ReadParams>,
    headers: HeaderMap,
    _: NoBody,
) -> Result<Response, Error> {
    let topics = selection(&names)?;
    topics.0.iter().try_for_each(|pattern| caller.may(Access::Read, Area::Topic(pattern)))?;
    let service = gateway.topics()?;
    let start = Start { from, log, last, since_ms };
    let from = start.position(&headers, service, Some(&topics)).await?;
    if sse::is_wanted(&headers) {
        return stream::open(gateway, caller, TopicSource(topics), from).await;
    }
    let slot = from.as_ref().map(|from| from.slot);
    let page = page(service, &topics, slot, page_limit(limit.or(last))?).await?;
    let log = position::check(service, from.as_ref(), page.events.is_empty() && !page.more).await?;
    Ok(([("indelible-log", log.clone())], Json(Events { log, ..page })).into_response())
}

/// List the topics that the caller may read
#[utoipa::path(
    get, path = "/v1/topics", operation_id = "list_topics", params(ListParams),
    responses((status = 200, description = "One page, which may be empty.", body = Topics))
)]
pub(in super::super) async fn list(
    State(gateway): State<Arc<Gateway>>,
    caller: Caller,
    Params(ListParams { prefix, after }): Params<ListParams>,
    _: NoBody,
) -> Result<Response, Error> {
    caller.may(Access::Read, Area::SomeTopic)?;
    let (service, prefix) = (gateway.topics()?, prefix.unwrap_or_default());
    if !prefix.is_empty() {
        topics::check_name(&prefix)?;
    }
    let (mut page, mut after) = (Topics { topics: Vec::new(), next: None }, after);
    // `next` is always a name that the caller may see.
    while page.next.is_none() {
        let selection = Selection(vec![format!("{prefix}*")]);
        let query = Query::List { topics: selection, after: after.unwrap_or_default() };
        let Answer::Topics { mut topics, has_more } = ask(service, query).await? else {
            return Err(Error::unexpected());
        };
        after = topics.last().map(|(name, _)| name.clone());
        topics.retain(|(name, _)| caller.may(Access::Read, Area::Topic(name)).is_ok());
        page.topics.extend(topics.into_iter().map(|(name, it)| Topic { name, last_slot: it.0 }));
        if !has_more {
            break;
        }
        page.next = page.topics.last().map(|topic| topic.name.clone());
    }
    Ok((service.log_headers().await, Json(page)).into_response())
}

/// Reads up to `limit` events from a slot on, or from the beginning of the history.
async fn page(
    service: &ServiceClient,
    topics: &Selection,
    mut from: Option<Slot>,
    limit: usize,
) -> Result<Events, Error> {
    let (mut page, mut bytes) = (Events::default(), 0);
    for _ in 0..QUERIES_MAX {
        let rest = (limit - page.events.len()) as u32;
        let query = Query::From { topics: topics.clone(), from, limit: rest };
        let Answer::Events { events, next, end } = ask(service, query).await? else {
            return Err(Error::unexpected());
        };
        bytes += events.iter().map(|(_, event)| event.data.bytes.len()).sum::<usize>();
        page.events.extend(events.into_iter().map(|(slot, event)| Event::new(slot, event)));
        (page.next, page.more, from) = (next.0, next < end, Some(next));
        if !page.more || page.events.len() >= limit || bytes >= FILLED_BYTES {
            break;
        }
    }
    Ok(page)
}

impl Source for TopicSource {
    fn service<'a>(&self, gateway: &'a Gateway) -> Result<&'a ServiceClient, Error> {
        gateway.topics()
    }

    fn feed<'a>(&self, gateway: &'a Gateway) -> &'a Feed {
        &gateway.topic_feed
    }

    fn decode(&self, _: &Gateway, entry: &Entry) -> Vec<Item> {
        let event = topics::Event::decode(&entry.body).map(|it| Event::new(entry.slot, it));
        event.into_iter().map(Event::into_item).collect()
    }

    fn wants(&self, topic: &[u8]) -> bool {
        std::str::from_utf8(topic).is_ok_and(|topic| self.0.contains(topic))
    }

    fn read<'a>(&'a self, gateway: &'a Gateway, from: Slot) -> BoxFuture<'a, Result<Batch, Error>> {
        Box::pin(async move {
            let page = page(gateway.topics()?, &self.0, Some(from), LIMIT_DEFAULT).await?;
            let items = page.events.into_iter().map(Event::into_item).collect();
            Ok(Batch { items, next: Slot(page.next), more: page.more })
        })
    }
}

impl Event {
    /// Converts an event. The nodes do not check data, so broken JSON becomes a string here.
    fn new(slot: Slot, topics::Event { time_ms, topic, sender, data }: topics::Event) -> Event {
        let Data { is_json, bytes } = data;
        let json = is_json.then(|| RawValue::from_string(lossy(&bytes)).ok()).flatten();
        let data = json.unwrap_or_else(|| to_raw_value(&lossy(&bytes)).expect("a string"));
        Event { slot: slot.0, topic, sender: lossy(&sender), time_ms, data }
    }

    fn into_item(self) -> Item {
        let item = Item::new(Slot(self.slot), &self);
        Item { topic: Bytes::from(self.topic), ..item }
    }
}
