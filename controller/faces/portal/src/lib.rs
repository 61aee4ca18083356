//! Serves the files of the portal and of the manual, which `web` builds. The portal is an ordinary client of the REST API, so this crate
//! knows nothing of the cluster.

mod source;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{AppendHeaders, IntoResponse as _, Redirect, Response};

use source::Source;

const SOURCE: Source = include!(concat!(env!("OUT_DIR"), "/source.rs"));

const INDEX: &str = "/index.html";
/// Files in here have a hash of their content in their name.
const ASSETS: &str = "/assets/";
const MANUAL: &str = "/docs/";
const NO_PAGE: &str = "/docs/404.html";
const LICENSES: &str = "/licenses.txt";
/// Shown instead of the portal by a program that was built without it.
const MISSING: &str = include_str!("missing.html");

/// Only the controller's own scripts run, and they reach no other host. xterm.js needs inline styles.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data: blob:; \
    font-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

/// Answers with a file of the portal where no route has an answer. Every view has a URL, and all of them get the same page.
pub async fn serve(request: Request, next: Next) -> Response {
    if let Some(page) = rendered_page(&request) {
        return Redirect::temporary(&page).into_response();
    }
    let file = file_for(&request).map(str::to_owned);
    let takes_gzip = lists(request.headers(), header::ACCEPT_ENCODING, "gzip");
    let response = next.run(request).await;
    match file {
        Some(file) if response.status() == StatusCode::NOT_FOUND => {
            respond(&SOURCE, &file, takes_gzip).await.unwrap_or(response)
        }
        _ => response,
    }
}

/// A page of the manual as Markdown, by its name without the extension. None if there is none, or if this build has no portal.
pub async fn manual_page(name: &str) -> Option<String> {
    let file = SOURCE.read(&format!("{MANUAL}{name}.md"), false).await?;
    String::from_utf8(file.data.into_owned()).ok()
}

/// The name of a page of the manual as it is typed, or copied from a message, a link or a browser.
#[must_use]
pub fn page_name(page: &str) -> String {
    let path = page.split('#').next().unwrap_or_default().trim().trim_end_matches('/');
    let file = path.rsplit('/').next().unwrap_or_default().to_lowercase();
    match file.trim_end_matches(".md").trim_end_matches(".html") {
        "readme" | "docs" => "index".to_owned(),
        name => name.to_owned(),
    }
}

/// Where a browser finds the page that it requests by another spelling, such as that in the messages of older releases.
fn rendered_page(request: &Request) -> Option<String> {
    let path = request.uri().path();
    let is_root = matches!(path, "/docs" | MANUAL);
    let is_for_reader = path.starts_with(MANUAL) && lists(request.headers(), header::ACCEPT, "text/html");
    let name = (is_root || is_for_reader).then(|| page_name(path)).filter(|name| !name.contains('.'))?;
    Some(format!("{MANUAL}{name}.html")).filter(|page| page != path)
}

fn file_for(request: &Request) -> Option<&str> {
    let path = request.uri().path();
    if !matches!(*request.method(), Method::GET | Method::HEAD) || path.starts_with("/v1/") {
        return None;
    }
    if path.starts_with(ASSETS) || path.starts_with(MANUAL) || path == LICENSES {
        return Some(path);
    }
    (path == "/" || lists(request.headers(), header::ACCEPT, "text/html")).then_some(INDEX)
}

fn lists(headers: &HeaderMap, name: HeaderName, item: &str) -> bool {
    let mut items =
        headers.get_all(name).iter().filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(','));
    items.any(|listed| listed.trim().eq_ignore_ascii_case(item))
}

async fn respond(source: &Source, path: &str, takes_gzip: bool) -> Option<Response> {
    let (status, body, is_gzip) = match source.read(path, takes_gzip).await {
        Some(file) => (StatusCode::OK, Body::from(file.data), file.is_gzip),
        None if path == INDEX => (StatusCode::NOT_IMPLEMENTED, Body::from(MISSING), false),
        None if path.starts_with(MANUAL) && media_type(path) == media_type(NO_PAGE) => {
            (StatusCode::NOT_FOUND, Body::from(source.read(NO_PAGE, false).await?.data), false)
        }
        None => return None,
    };
    let caching = if path.starts_with(ASSETS) { "public, max-age=31536000, immutable" } else { "no-cache" };
    let headers = [
        (header::CONTENT_TYPE, media_type(path)),
        (header::CACHE_CONTROL, caching),
        (header::VARY, "accept, accept-encoding"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
    ];
    let encoding = AppendHeaders(is_gzip.then_some((header::CONTENT_ENCODING, "gzip")));
    Some((status, headers, encoding, body).into_response())
}

fn media_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("png") => "image/png",
        Some("json") => "application/json",
        Some("woff2") => "font/woff2",
        _ => "text/plain; charset=utf-8",
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::write::GzEncoder;

    use super::*;

    async fn body(response: Response) -> Vec<u8> {
        axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap().to_vec()
    }

    #[test]
    fn only_browsers_get_the_page_for_unknown_paths() {
        let file = |method: &str, path: &str, accept: &str| {
            let request = Request::builder().method(method).uri(path).header(header::ACCEPT, accept);
            file_for(&request.body(Body::empty()).unwrap()).map(str::to_owned)
        };
        assert_eq!(file("GET", "/", "*/*").as_deref(), Some(INDEX));
        assert_eq!(file("GET", "/vms/web?tab=yaml", "text/html,*/*;q=0.8").as_deref(), Some(INDEX));
        assert_eq!(file("GET", "/assets/a.js", "*/*").as_deref(), Some("/assets/a.js"));
        assert_eq!(file("GET", "/vms/web", "*/*"), None);
        assert_eq!(file("GET", "/v1/vms/gone", "text/html"), None);
        assert_eq!(file("POST", "/", "text/html"), None);
    }

    #[test]
    fn a_page_is_found_however_it_was_copied() {
        for page in ["numa", "NUMA", "docs/numa.md", "./numa.md#huge-pages", "https://c1:7400/docs/numa.html"]
        {
            assert_eq!(page_name(page), "numa");
        }
    }

    #[test]
    fn browsers_get_the_rendered_page_of_the_manual() {
        let page = |path: &str, accept: &str| {
            rendered_page(&Request::get(path).header(header::ACCEPT, accept).body(Body::empty()).unwrap())
        };
        assert_eq!(page("/docs", "*/*").as_deref(), Some("/docs/index.html"));
        assert_eq!(page("/docs/README.md", "text/html").as_deref(), Some("/docs/index.html"));
        for path in ["/docs/numa.md", "/docs/numa", "/docs/numa/", "/docs/NUMA.html"] {
            assert_eq!(page(path, "text/html").as_deref(), Some("/docs/numa.html"));
        }
        assert_eq!(page("/docs/openapi.json", "text/html"), None);
        assert_eq!(page("/docs/numa.md", "*/*"), None);
        assert_eq!(page("/docs/numa.html", "text/html"), None);
    }

    #[tokio::test]
    async fn embedded_files_are_compressed_for_those_who_take_that() {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(b"<p>").unwrap();
        let compressed: &[u8] = encoder.finish().unwrap().leak();
        let source = Source::Embedded(vec![(INDEX, compressed)].leak());
        let response = respond(&source, INDEX, true).await.unwrap();
        assert_eq!(response.headers()[header::CONTENT_ENCODING], "gzip");
        assert_eq!(body(response).await, compressed);
        assert_eq!(body(respond(&source, INDEX, false).await.unwrap()).await, b"<p>");
        assert!(respond(&source, "/assets/gone.js", true).await.is_none());
    }

    #[tokio::test]
    async fn a_build_without_the_portal_says_how_to_get_it() {
        let response = respond(&Source::Embedded(&[]), INDEX, true).await.unwrap();
        assert_eq!(response.status(), StatusCode::NOT_IMPLEMENTED);
        assert!(String::from_utf8(body(response).await).unwrap().contains("npm"));
    }

    #[tokio::test]
    async fn no_path_leaves_the_folder() {
        let source = Source::Folder(concat!(env!("CARGO_MANIFEST_DIR"), "/src"));
        assert!(source.read("/missing.html", false).await.is_some());
        assert!(source.read("/../Cargo.toml", false).await.is_none());
        assert!(source.read(concat!("/", env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"), false).await.is_none());
    }
}
