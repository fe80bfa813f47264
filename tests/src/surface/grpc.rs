//! Services, messages and enums, read from a running node through gRPC reflection.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail};
use prost::Message as _;
use prost_types::field_descriptor_proto::Label;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto};
use tonic::transport::Channel;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use super::Surface;

pub(super) async fn read(surface: &mut Surface, address: &str) -> Result<()> {
    let channel = Channel::from_shared(format!("http://{address}"))?.connect().await?;
    let services = match ask(&channel, MessageRequest::ListServices(String::new())).await? {
        MessageResponse::ListServicesResponse(list) => list.service,
        other => bail!("reflection did not list the services: {other:?}"),
    };
    let mut pending = Vec::new();
    for service in services {
        surface.add(format!("grpc {}", service.name), []);
        if service.name.starts_with("dtask.") {
            pending.push(MessageRequest::FileContainingSymbol(service.name));
        }
    }
    let mut seen = BTreeSet::new();
    while let Some(request) = pending.pop() {
        let files = match ask(&channel, request).await? {
            MessageResponse::FileDescriptorResponse(files) => files.file_descriptor_proto,
            other => bail!("reflection did not return a file: {other:?}"),
        };
        for bytes in files {
            let file = FileDescriptorProto::decode(bytes.as_slice())?;
            if seen.insert(file.name().to_owned()) {
                add_file(surface, &file);
                pending.extend(file.dependency.into_iter().map(MessageRequest::FileByFilename));
            }
        }
    }
    Ok(())
}

async fn ask(channel: &Channel, request: MessageRequest) -> Result<MessageResponse> {
    let request = ServerReflectionRequest { host: String::new(), message_request: Some(request) };
    let mut client = ServerReflectionClient::new(channel.clone());
    let mut responses = client.server_reflection_info(tokio_stream::once(request)).await?;
    let response = responses.get_mut().message().await?;
    response.and_then(|it| it.message_response).context("reflection sent no response")
}

fn add_file(surface: &mut Surface, file: &FileDescriptorProto) {
    let package = file.package();
    for service in &file.service {
        for method in &service.method {
            let request = stream_of(method.client_streaming(), method.input_type());
            let response = stream_of(method.server_streaming(), method.output_type());
            surface.add(
                format!("grpc {package}.{}/{}", service.name(), method.name()),
                [format!("takes {request}"), format!("returns {response}")],
            );
        }
    }
    file.message_type.iter().for_each(|message| add_message(surface, package, message));
    file.enum_type.iter().for_each(|descriptor| add_enum(surface, package, descriptor));
}

fn stream_of(is_stream: bool, message: &str) -> String {
    format!("{}{}", if is_stream { "stream " } else { "" }, message.trim_start_matches('.'))
}

fn add_message(surface: &mut Surface, scope: &str, message: &DescriptorProto) {
    let name = format!("{scope}.{}", message.name());
    surface.add(format!("proto {name}"), []);
    for field in &message.field {
        let kind = match field.type_name() {
            "" => field.r#type().as_str_name().trim_start_matches("TYPE_").to_lowercase(),
            named => named.trim_start_matches('.').to_owned(),
        };
        let oneof = field.oneof_index.and_then(|index| message.oneof_decl.get(index as usize));
        let label = match oneof {
            _ if field.label() == Label::Repeated => "repeated ".to_owned(),
            _ if field.proto3_optional() => "optional ".to_owned(),
            Some(oneof) => format!("oneof {}: ", oneof.name()),
            None => String::new(),
        };
        let declaration = format!("{label}{kind} = {}", field.number());
        surface.add(format!("proto {name}.{}", field.name()), [declaration]);
    }
    message.nested_type.iter().for_each(|nested| add_message(surface, &name, nested));
    message.enum_type.iter().for_each(|descriptor| add_enum(surface, &name, descriptor));
}

fn add_enum(surface: &mut Surface, scope: &str, descriptor: &EnumDescriptorProto) {
    let values = descriptor.value.iter().map(|it| format!("{} = {}", it.name(), it.number()));
    surface.add(format!("proto {scope}.{}", descriptor.name()), values);
}
