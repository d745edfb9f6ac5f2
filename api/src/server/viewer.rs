//! `/api-docs`: a web page that displays the OpenAPI document. Its files are small and embedded. It
//! loads nothing from other origins, and works under the strict content security policy of
//! [`super::dashboard`]. Like the web UI, it works under a proxy's path prefix. It needs no
//! credentials, because the document is part of the public source.

use std::borrow::Cow;
use std::sync::OnceLock;

use rust_embed::RustEmbed;

use super::openapi::openapi_json;

#[derive(RustEmbed)]
#[folder = "viewer"]
struct Files;

/// The URL path of the viewer.
const PATH: &str = "/api-docs";

/// The name and content of the viewer's file at `path`, if there is one.
pub(crate) fn file(path: &str) -> Option<(&str, Cow<'static, [u8]>)> {
    static DOCUMENT: OnceLock<String> = OnceLock::new();
    let rest = path.strip_prefix(PATH)?;
    let name = match rest {
        "" | "/" => "index.html",
        _ => rest.strip_prefix('/')?,
    };
    if name == "openapi.json" {
        return Some((name, DOCUMENT.get_or_init(openapi_json).as_bytes().into()));
    }
    Some((name, Files::get(name)?.data))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(path: &str) -> String {
        let (_, data) = file(path).unwrap_or_else(|| panic!("{path} is missing"));
        String::from_utf8(data.into_owned()).unwrap()
    }

    #[test]
    fn api_docs_page_uses_only_embedded_files_and_no_inline_code() {
        let page = text("/api-docs");
        assert_eq!(page, text("/api-docs/"));
        let referred: Vec<&str> = ["href=\"", "src=\""]
            .iter()
            .flat_map(|at| page.split(at).skip(1))
            .filter_map(|rest| rest.split('"').next())
            .collect();
        assert!(referred.len() >= 5, "{referred:?}");
        for path in referred {
            let path = path.strip_prefix('.').unwrap_or_else(|| panic!("{path} is absolute"));
            let of_the_web_ui = ["/", "/favicon.svg"].contains(&path);
            assert!(of_the_web_ui || file(path).is_some(), "{path}");
        }
        for forbidden in ["<style", "style=", "onclick", "javascript:"] {
            assert!(!page.contains(forbidden), "{forbidden}");
        }
        for script in page.split("<script").skip(1) {
            assert!(script.starts_with(" src="), "inline: {script}");
        }
    }

    #[test]
    fn api_docs_page_loads_nothing_external_and_runs_no_generated_code() {
        for name in ["/api-docs", "/api-docs/viewer.js", "/api-docs/viewer.css"] {
            let text = text(name);
            for forbidden in ["http://", "https://", "//cdn", "innerHTML", "eval(", "@import"] {
                assert!(!text.contains(forbidden), "{name}: {forbidden}");
            }
        }
    }

    #[test]
    fn paths_outside_api_docs_return_no_viewer_file() {
        for path in ["/", "/api-docs-of-others", "/api-docs/nothing", "/cluster-linking"] {
            assert!(file(path).is_none(), "{path}");
        }
        assert!(text("/api-docs/openapi.json").starts_with('{'));
    }
}
