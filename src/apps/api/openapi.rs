//! The OpenAPI document, built from the route annotations plus the errors common to all routes.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use utoipa::openapi::path::{Operation, ParameterBuilder, ParameterIn};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{self, Content, Ref, ResponseBuilder};
use utoipa::{OpenApi, PartialSchema};

use super::{Gateway, hook, kv, lines, locks, polls, topics};

/// The error responses that any route may return.
const ERRORS: [(&str, &str); 8] = [
    ("400", "The request is invalid, or uses a feature that this cluster does not support."),
    ("401", "The token is missing or unknown."),
    (
        "403",
        "The caller does not have permission, or the requested name belongs to a different user.",
    ),
    (
        "404",
        "The route, key, message or poll does not exist, or the gateway does not provide the \
         requested service.",
    ),
    ("408", "The request body was not received in time."),
    ("413", "The request body, a text field or a name is too long."),
    (
        "429",
        "The gateway or the cluster has reached a limit, such as the number of concurrent \
         requests, streams, locks or open polls. The error message names the limit. Retry later if \
         the response has a `Retry-After` header. Otherwise, first delete keys or topics.",
    ),
    ("503", "The gateway could not reach a majority. The outcome of the request is unknown."),
];

/// The additional error responses of routes that take a body.
const BODY_ERRORS: [(&str, &str); 2] = [
    ("415", "The content type or charset is not supported."),
    ("507", "The cluster has no storage space left for new writes. The request had no effect."),
];

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Indelible",
        description = "A replicated log with keys, topics, locks and polls."
    ),
    paths(
        kv::put,
        kv::get,
        kv::list,
        kv::delete,
        topics::write::append,
        topics::read::events,
        topics::read::last,
        topics::read::list,
        topics::write::delete,
        lines::append,
        lines::read,
        lines::hide,
        locks::acquire,
        locks::renew,
        locks::release,
        locks::list,
        locks::show,
        polls::open,
        polls::show,
        polls::close,
        hook::post,
    )
)]
struct Document;

/// Serves the OpenAPI document without authentication. It mentions tokens only if they are in use.
pub(super) async fn document(State(gateway): State<Arc<Gateway>>) -> Json<openapi::OpenApi> {
    let (mut document, has_tokens) = (Document::openapi(), gateway.tokens.is_some());
    if has_tokens {
        for (name, scheme) in [("token", HttpAuthScheme::Bearer), ("basic", HttpAuthScheme::Basic)]
        {
            let scheme = SecurityScheme::Http(Http::new(scheme));
            document.components.get_or_insert_default().add_security_scheme(name, scheme);
            document.security.get_or_insert_default().push(SecurityRequirement::new(name, [""; 0]));
        }
    }
    // The address is relative to the document, so that it is right under a proxy's sub-path.
    document.servers = Some(vec![openapi::Server::new("..")]);
    for item in document.paths.paths.values_mut() {
        let operations = [&mut item.get, &mut item.put, &mut item.post, &mut item.delete];
        operations.into_iter().flatten().for_each(|operation| complete(operation, has_tokens));
    }
    Json(document)
}

/// Adds the common errors and parameters.
fn complete(operation: &mut Operation, has_tokens: bool) {
    let of_body = BODY_ERRORS.iter().filter(|_| operation.request_body.is_some());
    for (status, description) in ERRORS.iter().chain(of_body) {
        let content = Content::new(Some(Ref::from_schema_name("Error")));
        let response = ResponseBuilder::new().content("application/json", content);
        let response = response.description(*description).build();
        operation.responses.responses.insert((*status).to_owned(), response.into());
    }
    if !has_tokens {
        let name = ParameterBuilder::new().name("name").parameter_in(ParameterIn::Query);
        let name = name.description(Some("The caller's name. Defaults to `api`."));
        operation
            .parameters
            .get_or_insert_default()
            .push(name.schema(Some(String::schema())).build().into());
    }
}
