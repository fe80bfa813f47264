//! `GET /openapi.json`: the calls of HTTP for programs (OpenAPI 3.1), written from the table of routes and
//! the schema, whose comments become the descriptions.

use std::sync::OnceLock;

use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use dtask_proto::schema::{Call, Schema};
use serde_json::{Map, Value, json};

use super::routes::{Asks, ROUTES, Route};

/// What a request says in its headers: `Idempotency-Key` and `Idempotency-Retry`.
const IN_HEADERS: [&str; 2] = ["request_id", "retry"];

pub(super) async fn page() -> Response {
    static PAGE: OnceLock<String> = OnceLock::new();
    let page = PAGE.get_or_init(|| document().to_string());
    ([(CONTENT_TYPE, "application/json")], page.as_str()).into_response()
}

/// All of it.
pub(super) fn document() -> Value {
    let schema = Schema::of_clients();
    let mut paths: Map<String, Value> = Map::new();
    for route in ROUTES {
        let (method, path) = route.line.split_once(' ').unwrap_or_default();
        let methods = paths.entry(path).or_insert_with(|| json!({}));
        methods[method.to_ascii_lowercase()] = operation(&schema, route, path);
    }
    let mut nouns = schema.nouns;
    nouns.insert("Problem".to_owned(), problem());
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "DTask",
            "version": env!("CARGO_PKG_VERSION"),
            "license": {"name": "Apache 2.0", "identifier": "Apache-2.0"},
        },
        "paths": paths,
        "components": {"schemas": nouns},
    })
}

fn operation(schema: &Schema, route: &Route, path: &str) -> Value {
    let call = schema.calls.get(route.call);
    let in_path: Vec<&str> =
        path.split('/').filter_map(|word| word.strip_prefix('{')?.strip_suffix('}')).collect();
    let mut parameters: Vec<Value> = in_path
        .iter()
        .map(|name| {
            let schema = json!({"type": "string"});
            json!({"name": name, "in": "path", "required": true, "schema": schema})
        })
        .collect();
    if route.asks == Asks::Query {
        parameters.extend(call.iter().flat_map(|call| in_query(schema, call, &in_path)));
    }
    let told = match (call, route.answers) {
        (_, Some("")) | (None, _) => json!({"text/plain": {"schema": {"type": "string"}}}),
        (_, Some(noun)) => of_json(refers(noun)),
        (Some(call), None) => of_json(refers(&call.answers)),
    };
    let wrong = json!({"application/problem+json": {"schema": refers("Problem")}});
    let id = route.line.replace("/v1", "").to_ascii_lowercase();
    let id: Vec<&str> = id.split(|c: char| !c.is_ascii_alphanumeric()).collect();
    let id = id.into_iter().filter(|word| !word.is_empty()).collect::<Vec<_>>().join("_");
    let mut operation = json!({
        "operationId": id,
        "parameters": parameters,
        "responses": {
            "200": {"description": "The request succeeded.", "content": told},
            "default": {"description": "The request failed. The body is an RFC 9457 problem \
                                        document.", "content": wrong},
        },
    });
    if route.call == "SubmitTask" {
        operation["responses"]["201"] = operation["responses"]["200"].clone();
        operation["responses"]["201"]["description"] = "The task was created.".into();
        operation["responses"]["200"]["description"] =
            "The task had already been accepted, so no new task was created.".into();
    }
    if let Some(call) = call.filter(|call| !call.says.is_empty()) {
        operation["description"] = call.says.as_str().into();
    }
    match (route.asks, call) {
        (Asks::Task, _) => {
            operation["requestBody"] =
                json!({"required": true, "content": of_json(refers("TaskSpec"))});
        }
        (Asks::Body, Some(call)) => {
            operation["requestBody"] = json!({"content": of_json(refers(&call.takes))});
        }
        (Asks::Query, _) | (Asks::Body, None) => {}
    }
    operation
}

/// The fields of a call's message that a query may have. A task's id may be `task_id` there, and an
/// execution's `execution_id`.
fn in_query<'a>(
    schema: &'a Schema,
    call: &'a Call,
    in_path: &'a [&str],
) -> impl Iterator<Item = Value> + 'a {
    let fields = schema.nouns.get(&call.takes).and_then(|noun| noun["properties"].as_object());
    let named =
        |name: &str| in_path.contains(&name) || name.ends_with("_id") && !in_path.is_empty();
    fields.into_iter().flatten().filter(move |(name, _)| !named(name)).filter_map(
        |(name, field)| {
            if IN_HEADERS.contains(&name.as_str()) {
                return None;
            }
            let mut parameter = json!({"name": name, "in": "query", "schema": field});
            // `status=failed,lost`.
            if field["type"] == "array" {
                parameter["explode"] = false.into();
            }
            Some(parameter)
        },
    )
}

fn refers(noun: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{noun}")})
}

fn of_json(schema: Value) -> Value {
    json!({"application/json": {"schema": schema}})
}

/// What `api::json::problem` writes (RFC 9457).
fn problem() -> Value {
    let text = || json!({"type": "string"});
    json!({
        "type": "object",
        "properties": {
            "type": text(), "title": text(), "status": {"type": "integer"}, "detail": text(),
            "code": text(), "reason": text(), "request_id": text(),
            "errors": {"type": "array", "items": refers("FieldError")},
        },
    })
}
