//! Uploads and downloads of image data.

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use dunlin_model::{Fault, Invalid};
use schemars::JsonSchema;
use serde::Serialize;

use super::incoming::{Incoming, unsupported};
use super::param::{CONTENT_RANGE, OFFSET};
use super::problem::Refused;
use super::request_body::RequestBody;
use super::{Rest, Served, json};
use dunlin_service::blob::{Blob, Part};
use dunlin_service::calls::blobs::Received;
use dunlin_service::calls::{CALL_DEADLINE, TRANSFER_DEADLINE, blobs};

/// Media type of binary data.
pub(super) const BYTES: &str = "application/octet-stream";

/// Bytes under their hash.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Stored {
    /// 64 lower-case hex digits; empty until an upload is complete.
    sha256: String,
    /// Number of bytes; 0 if they are not there. For an upload that is not complete: how many have arrived.
    size_bytes: u64,
    /// Whether this controller has them.
    present: bool,
}

impl From<Blob> for Stored {
    fn from(Blob { digest, size_bytes }: Blob) -> Self {
        Self { sha256: digest.to_string(), size_bytes, present: true }
    }
}

impl From<Received> for Stored {
    fn from(received: Received) -> Self {
        match received {
            Received::Whole(blob) => blob.into(),
            Received::Part(size_bytes) => Self { sha256: String::new(), size_bytes, present: false },
        }
    }
}

pub(super) fn upload_part(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let call = incoming.call(&rest.node, TRANSFER_DEADLINE)?;
        let (offset, size_bytes) = part_of_file(&incoming)?;
        let part = Part { upload: incoming.name(), offset, size_bytes };
        let received =
            blobs::upload(&rest.node, &call, Some(&part), RequestBody::new(incoming.take_body())).await?;
        Ok(json(StatusCode::OK, &Stored::from(received)))
    })
}

pub(super) fn upload(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        if incoming.media_type() != BYTES {
            return Err(unsupported(incoming.media_type(), BYTES));
        }
        let call = incoming.call(&rest.node, TRANSFER_DEADLINE)?;
        let stored = blobs::upload(&rest.node, &call, None, RequestBody::new(incoming.take_body())).await?;
        Ok(json(StatusCode::CREATED, &Stored::from(stored)))
    })
}

pub(super) fn stat(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        let (digest, found) = blobs::stat(&rest.node, &call, &incoming.sha256())?;
        let absent = Stored { sha256: digest.to_string(), size_bytes: 0, present: false };
        Ok(json(StatusCode::OK, &found.map_or(absent, Stored::from)))
    })
}

pub(super) fn download(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let offset = incoming.number(&OFFSET)?.unwrap_or(0);
        let (sha256, call) = (incoming.sha256(), incoming.call(&rest.node, CALL_DEADLINE)?);
        let pieces = blobs::download(&rest.node, &call, &sha256, offset).await?;
        let kind = HeaderValue::from_static(BYTES);
        let response: Response = ([(header::CONTENT_TYPE, kind)], Body::from_stream(pieces)).into_response();
        Ok(response)
    })
}

/// Where the body begins in a file, and the size of the whole file.
pub(super) fn part_of_file(incoming: &Incoming) -> Result<(u64, u64), Refused> {
    if incoming.media_type() != BYTES {
        return Err(unsupported(incoming.media_type(), BYTES));
    }
    let range = incoming.header(&CONTENT_RANGE).unwrap_or_default();
    let size_bytes = range.rsplit_once('/').and_then(|(_, size)| size.trim().parse().ok());
    let missing =
        || Invalid::new(CONTENT_RANGE.name, "does not specify the file size", "such as `bytes 0-999/5000`");
    let size_bytes = size_bytes.ok_or_else(missing)?;
    Ok((sent_from(range)?, size_bytes))
}

/// The first byte in `bytes FIRST-LAST/SIZE`. `bytes */SIZE` has none: it comes without data, and asks how much has arrived.
pub(super) fn sent_from(range: &str) -> Result<u64, Fault> {
    let first = range.trim().strip_prefix("bytes ").and_then(|range| match range.strip_prefix("*/") {
        Some(_) => Some(0),
        None => range.split_once('-')?.0.parse().ok(),
    });
    first.ok_or_else(|| {
        let problem = format!("{range:?} is not a byte range");
        Invalid::new(
            CONTENT_RANGE.name,
            problem,
            "such as `bytes 0-999/5000`, or `bytes */5000` without data",
        )
        .into()
    })
}
