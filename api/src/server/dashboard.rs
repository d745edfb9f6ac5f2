//! Serves the web UI. The built files of `dashboard/dist` are embedded, so that cargo alone builds
//! the product. Any path that is not a file gets `index.html`, for client-side routing.
//!
//! A reverse proxy may serve the UI under a prefix such as `/mq/` and strip it before forwarding.
//! Pages therefore refer to their files by relative URLs.

use std::borrow::Cow;
use std::path::{Component, Path};

use actix_web::http::Method;
use actix_web::http::header::{self, HeaderValue};
use actix_web::{HttpRequest, HttpResponse, web};
use rust_embed::RustEmbed;
use sha2::{Digest as _, Sha256};

use super::{compress, viewer};
use crate::error::ApiError;
use crate::paths::is_page;
use crate::shared::Shared;

#[derive(RustEmbed)]
#[folder = "../dashboard/dist"]
struct Files;

/// The web UI's content security policy. It forbids other origins, inline scripts and embedding in
/// a frame.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'self'; \
    frame-ancestors 'none'";

/// The fallback handler: serves the web UI, or 404 for an unknown API path.
pub(crate) async fn page_or_unknown(request: HttpRequest) -> Result<HttpResponse, ApiError> {
    let path = request.path();
    if !is_page(path) || !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(ApiError::not_found(format!("No such endpoint: {path}")));
    }
    let shared = request.app_data::<web::Data<Shared>>();
    let (name, data) =
        file(path, shared.and_then(|shared| shared.config.dashboard_dir.as_deref()))?;
    let data = match content_type(name) {
        HTML => with_relative_urls(request.uri().path(), &data).into_bytes().into(),
        _ => data,
    };
    let hash = Sha256::digest(&data);
    let etag: String = hash.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    let sent = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
    let gzip = content_type(name) != HTML
        && data.len() >= compress::FROM_BYTES
        && sent(header::ACCEPT_ENCODING).is_some_and(compress::accepts_gzip);
    let etag = format!("\"{etag}{}\"", if gzip { "-gzip" } else { "" });
    // Match by substring, because a proxy may have made the ETag weak or put it into a list.
    let unchanged = sent(header::IF_NONE_MATCH).is_some_and(|known| known.contains(&etag));
    let mut response = if unchanged { HttpResponse::NotModified() } else { HttpResponse::Ok() };
    response
        .insert_header((header::CONTENT_TYPE, content_type(name)))
        .insert_header((header::ETAG, etag.as_str()))
        .insert_header((header::VARY, "accept-encoding"))
        .insert_header((header::CACHE_CONTROL, HeaderValue::from_static("no-cache")))
        .insert_header(("content-security-policy", CONTENT_SECURITY_POLICY))
        .insert_header(("x-content-type-options", "nosniff"))
        .insert_header(("referrer-policy", "no-referrer"));
    if gzip && !unchanged {
        response.insert_header((header::CONTENT_ENCODING, "gzip"));
        return Ok(response.body(compress::gzip(&etag, &data)));
    }
    Ok(if unchanged { response.finish() } else { response.body(data.into_owned()) })
}

/// Adjusts a page's relative URLs for serving it at `path`. The page's `./` URLs are meant relative
/// to the root, but the browser resolves them against the folder of `path`.
fn with_relative_urls(path: &str, page: &[u8]) -> String {
    let up = "../".repeat(path.matches('/').count().saturating_sub(1));
    String::from_utf8_lossy(page).replace("=\"./", &format!("=\"./{up}"))
}

fn file<'a>(path: &'a str, dir: Option<&Path>) -> Result<(&'a str, Cow<'static, [u8]>), ApiError> {
    if let Some(found) = viewer::file(path) {
        return Ok(found);
    }
    let read = |name: &str| match dir {
        None => Files::get(name).map(|found| found.data),
        // Serving from a folder is only for UI development, so a blocking read is acceptable. Paths
        // that lead outside `dir` are refused.
        Some(dir) => {
            let inside = Path::new(name).components().all(|c| matches!(c, Component::Normal(_)));
            std::fs::read(dir.join(name)).ok().filter(|_| inside).map(Cow::Owned)
        }
    };
    let name = path.trim_start_matches('/');
    if let Some(data) = read(name).filter(|_| !name.is_empty()) {
        return Ok((name, data));
    }
    let missing = || match dir {
        None => ApiError::not_found("This build has no web UI"),
        Some(dir) => ApiError::not_found(format!("There is no index.html in {}", dir.display())),
    };
    Ok(("index.html", read("index.html").ok_or_else(missing)?))
}

const HTML: &str = "text/html; charset=utf-8";

fn content_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map(|(_, ending)| ending) {
        Some("html") => HTML,
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("json") => "application/json",
        _ => "application/octet-stream",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::{App, test};

    #[actix_web::test]
    async fn script_is_gzipped_if_accepted_and_is_304_for_a_matching_weak_etag() {
        let app = test::init_service(App::new().default_service(web::to(page_or_unknown))).await;
        for (accepted, gzip) in [("br, GZIP;q=0.5", true), ("gzip; q=0", false), ("", false)] {
            let ask = || {
                test::TestRequest::get()
                    .uri("/assets/app.js")
                    .insert_header(("accept-encoding", accepted))
            };
            let response = test::call_service(&app, ask().to_request()).await;
            assert_eq!(response.headers().contains_key("content-encoding"), gzip, "{accepted}");
            let weak = format!("W/{}", response.headers().get("etag").unwrap().to_str().unwrap());
            assert_eq!(test::read_body(response).await.starts_with(&[0x1f, 0x8b]), gzip);
            let again = ask().insert_header(("if-none-match", weak)).to_request();
            assert_eq!(test::call_service(&app, again).await.status(), 304);
        }
    }

    #[actix_web::test]
    async fn non_api_paths_serve_the_ui_and_unknown_api_paths_are_404() {
        let app = test::init_service(App::new().default_service(web::to(page_or_unknown))).await;
        for (path, kind) in [
            ("/", "text/html; charset=utf-8"),
            ("/cluster-linking/eu.west", "text/html; charset=utf-8"),
            ("/assets/app.js", "text/javascript; charset=utf-8"),
            ("/api-docs", "text/html; charset=utf-8"),
            ("/api-docs/viewer.js", "text/javascript; charset=utf-8"),
            ("/api-docs/viewer.css", "text/css; charset=utf-8"),
            ("/api-docs/openapi.json", "application/json"),
        ] {
            let request = test::TestRequest::get().uri(path).to_request();
            let response = test::call_service(&app, request).await;
            assert_eq!(response.status(), 200, "{path}");
            let found = response.headers().get("content-type").unwrap().to_str();
            assert_eq!(found.unwrap(), kind, "{path}");
            assert!(response.headers().contains_key("content-security-policy"));
        }
        let request = test::TestRequest::get().uri("/api/v5/nothing").to_request();
        assert_eq!(test::call_service(&app, request).await.status(), 404);
    }

    #[actix_web::test]
    async fn page_uses_relative_asset_urls_at_any_path_depth() {
        let app = test::init_service(App::new().default_service(web::to(page_or_unknown))).await;
        for (path, script) in [
            ("/", "\"./assets/app.js\""),
            ("/clients", "\"./assets/app.js\""),
            ("/cluster-linking/eu-west?tab=settings", "\"./../assets/app.js\""),
            ("/cluster-linking/a%2Fb", "\"./../assets/app.js\""),
            ("/api-docs", "\"./api-docs/viewer.js\""),
            ("/api-docs/", "\"./../api-docs/viewer.js\""),
        ] {
            let request = test::TestRequest::get().uri(path).to_request();
            let body = test::call_and_read_body(&app, request).await;
            let page = String::from_utf8(body.to_vec()).unwrap();
            assert!(page.contains(script), "{path}: {page}");
            assert!(!page.contains("=\"/"), "{path}: {page}");
        }
    }

    #[actix_web::test]
    async fn dashboard_dir_setting_serves_only_files_inside_that_folder() {
        let outside = tempfile::tempdir().unwrap();
        let dir = outside.path().join("dist");
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(outside.path().join("secret"), "s").unwrap();
        assert_eq!(file("/", Some(&dir)).unwrap_err().status, 404);
        std::fs::write(dir.join("index.html"), "new").unwrap();
        std::fs::write(dir.join("app.js"), "js").unwrap();
        let read = |path| String::from_utf8(file(path, Some(&dir)).unwrap().1.to_vec()).unwrap();
        assert_eq!((read("/app.js"), read("/clients")), ("js".into(), "new".into()));
        let absolute = format!("/{}", outside.path().join("secret").display());
        for path in ["/../secret", "/x/../../secret", &absolute] {
            assert_eq!(file(path, Some(&dir)).unwrap().1, &b"new"[..], "{path}");
        }
    }
}
