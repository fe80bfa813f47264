//! HTTP routes, their parameters and the JSON fields, read from a node's OpenAPI document.

use anyhow::Result;
use serde_json::Value;

use super::Surface;
use super::node::Node;

pub(super) fn read(surface: &mut Surface, node: &Node) -> Result<()> {
    // Release a33e213 serves no such document. Its routes are in a baseline file of their own.
    let Some(document) = node.get("/openapi.json")? else { return Ok(()) };
    let document: Value = serde_json::from_str(&document)?;
    for (path, methods) in members(&document["paths"]) {
        for (method, operation) in members(methods) {
            add_route(surface, &format!("http {} {path}", method.to_uppercase()), operation);
        }
    }
    for (name, schema) in members(&document["components"]["schemas"]) {
        surface.add(format!("json {name}"), describe(schema));
        for (field, field_schema) in members(&schema["properties"]) {
            let is_required = elements(&schema["required"]).any(|required| required == field);
            let optional = (!is_required).then(|| "optional".to_owned());
            surface.add(format!("json {name}.{field}"), describe(field_schema).chain(optional));
        }
    }
    Ok(())
}

fn add_route(surface: &mut Surface, route: &str, operation: &Value) {
    let mut properties = vec![format!("operation {}", plain(&operation["operationId"]))];
    let responses = members(&operation["responses"]).map(|(status, body)| (status.as_str(), body));
    for (role, body) in responses.chain([("request", &operation["requestBody"])]) {
        for (media_type, content) in members(&body["content"]) {
            let schema = describe(&content["schema"]);
            properties.extend(schema.map(|schema| format!("{role} {media_type} {schema}")));
        }
    }
    if operation["requestBody"]["required"] != true {
        properties.push("no required body".to_owned());
    }
    surface.add(route.to_owned(), properties);
    for parameter in elements(&operation["parameters"]) {
        let item = format!("{route} {} {}", plain(&parameter["in"]), plain(&parameter["name"]));
        let optional = (parameter["required"] != true).then(|| "optional".to_owned());
        surface.add(item, describe(&parameter["schema"]).chain(optional));
    }
}

/// The types, formats and values that a JSON schema allows, without its object's fields.
fn describe(schema: &Value) -> std::vec::IntoIter<String> {
    let mut properties = Vec::new();
    for (keyword, value) in members(schema) {
        let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice).iter();
        match keyword.as_str() {
            "$ref" => properties.push(plain(value).replace("#/components/schemas/", "")),
            "type" => properties.extend(values.map(plain)),
            "enum" | "format" => {
                properties.extend(values.map(|value| format!("{keyword} {}", plain(value))));
            }
            "anyOf" | "oneOf" | "allOf" => properties.extend(values.flat_map(describe)),
            "items" | "additionalProperties" => {
                properties.extend(describe(value).map(|inner| format!("of {inner}")));
            }
            _ => {}
        }
    }
    properties.into_iter()
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn elements(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
