//! Refuses requests with too many fields before they are decoded. An empty message takes two bytes on the wire and up to a kilobyte in
//! memory, so the limit on the size of a request is no limit on the work that it causes.

use axum::body::Body;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use futures_util::StreamExt as _;
use prost::encoding::decode_varint;
use tonic::Status;

use super::MESSAGE_BYTES_MAX;

/// Most texts and messages directly in one message: more than a cluster has hosts.
const DIRECT_FIELDS_MAX: usize = 1 << 14;
/// Most of them in a request: 256 VMs with every device have fewer.
const FIELDS_MAX: usize = 1 << 17;
/// prost decodes no deeper.
const DEPTH_MAX: usize = 100;
/// Length of the prefix of a message in gRPC: a flag, and its length in four bytes.
const PREFIX_BYTES: usize = 5;

/// The services that take large requests.
const SERVICES: [&str; 4] =
    ["/dunlin.v1.Fleet/", "/dunlin.v1.Advisor/", "/dunlin.v1.Monitor/", "/dunlin.v1.Operator/"];
/// Their methods whose requests are streams of data, without lists.
const STREAMS: [&str; 3] = ["Console", "UploadBlob", "UploadVolume"];

/// A layer in front of the gRPC services.
pub async fn refuse_excess(request: Request, next: Next) -> Response {
    let method = SERVICES.iter().find_map(|service| request.uri().path().strip_prefix(service));
    if method.is_none_or(|method| STREAMS.contains(&method)) {
        return next.run(request).await;
    }
    let (parts, body) = request.into_parts();
    match checked(body).await {
        Ok(bytes) => next.run(Request::from_parts(parts, Body::from(bytes))).await,
        Err(status) => status.into_http(),
    }
}

/// The whole body. A refusal has the status with which tonic refuses a message that is too large.
async fn checked(body: Body) -> Result<Vec<u8>, Status> {
    let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::new());
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|error| Status::cancelled(format!("the request ended early: {error}")))?;
        bytes.extend_from_slice(&chunk);
        if bytes.len() > PREFIX_BYTES + MESSAGE_BYTES_MAX {
            let message = format!("the request is too large: the limit is {MESSAGE_BYTES_MAX} bytes");
            return Err(Status::out_of_range(message));
        }
    }
    if has_excess(&bytes) {
        return Err(Status::out_of_range(format!(
            "the request has too many fields: the limit is {DIRECT_FIELDS_MAX} in one message, and {FIELDS_MAX} in total"
        )));
    }
    Ok(bytes)
}

/// Looks at every message of a body: tonic also decodes those after the first.
fn has_excess(mut body: &[u8]) -> bool {
    let mut total = 0;
    while let Some(([_, length @ ..], rest)) = body.split_first_chunk::<PREFIX_BYTES>() {
        let Some((message, rest)) = split(rest, u32::from_be_bytes(*length).into()) else { break };
        if counts_too_many(message, 0, &mut total) {
            return true;
        }
        body = rest;
    }
    false
}

/// Counts the fields that have a length. Without the schema a text cannot be told from a message, so each is read as one as far as it goes.
fn counts_too_many(mut message: &[u8], depth: usize, total: &mut usize) -> bool {
    let mut direct = 0;
    while let Some(field) = next_with_length(&mut message) {
        direct += 1;
        *total += 1;
        if direct > DIRECT_FIELDS_MAX
            || *total > FIELDS_MAX
            || depth < DEPTH_MAX && counts_too_many(field, depth + 1, total)
        {
            return true;
        }
    }
    false
}

/// The content of the next field that has a length. None at the end of the message, and where it is not valid.
fn next_with_length<'a>(message: &mut &'a [u8]) -> Option<&'a [u8]> {
    while !message.is_empty() {
        // The wire types of protobuf.
        match decode_varint(message).ok()? & 7 {
            0 => _ = decode_varint(message).ok()?,
            1 => *message = message.get(8..)?,
            2 => {
                let length = decode_varint(message).ok()?;
                let (field, rest) = split(message, length)?;
                *message = rest;
                return Some(field);
            }
            3 | 4 => {}
            5 => *message = message.get(4..)?,
            _ => return None,
        }
    }
    None
}

fn split(bytes: &[u8], length: u64) -> Option<(&[u8], &[u8])> {
    bytes.split_at_checked(usize::try_from(length).ok()?)
}

#[cfg(test)]
mod tests {
    use dunlin_model::dice::Dice;
    use dunlin_proto::v1;
    use prost::Message;

    use super::*;

    fn framed(message: &[u8]) -> Vec<u8> {
        [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
    }

    fn with_cards(count: usize) -> Vec<u8> {
        let spec = v1::VmSpec { nics: vec![v1::Nic::default(); count], ..v1::VmSpec::default() };
        framed(&v1::Vm { spec: Some(spec), ..v1::Vm::default() }.encode_to_vec())
    }

    /// Empty messages are counted wherever they are, and long texts pass.
    #[test]
    fn fields_are_counted_at_every_depth() {
        assert!(!has_excess(&with_cards(DIRECT_FIELDS_MAX)));
        assert!(has_excess(&with_cards(DIRECT_FIELDS_MAX + 1)));
        assert!(has_excess(&with_cards(DIRECT_FIELDS_MAX).repeat(FIELDS_MAX / DIRECT_FIELDS_MAX)));
        let document = format!("{{{}}}", r#""spec": {"mem_mib": 64, "cpus": 2},"#.repeat(100_000));
        assert!(!has_excess(&framed(&v1::ApplyRequest { document, ..Default::default() }.encode_to_vec())));
    }

    /// Damaged requests are left to the decoder.
    #[test]
    fn any_bytes_are_passed_on() {
        let mut dice = Dice::new(1);
        for _ in 0..2_000 {
            let bytes: Vec<u8> = (0..dice.below(40)).map(|_| dice.below(256).to_le_bytes()[0]).collect();
            assert!(!has_excess(&bytes) && !has_excess(&framed(&bytes)), "{bytes:?}");
        }
    }
}
