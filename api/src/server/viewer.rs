//! `/api-docs`: a page that shows the OpenAPI document, for people. Its files are embedded and small;
//! it loads nothing from other origins and works under the strict policy of [`super::dashboard`].
//! Like the web UI it works below the path of a proxy, and is no secret: the document is that of the source.

use std::borrow::Cow;
use std::sync::OnceLock;

use rust_embed::RustEmbed;

use super::openapi::openapi_json;

#[derive(RustEmbed)]
#[folder = "viewer"]
struct Files;

/// Where it is.
const PATH: &str = "/api-docs";

/// A file of the viewer with its name, when the path is one.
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
    fn the_page_refers_only_to_files_that_are_embedded_and_has_no_inline_code() {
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
    fn no_file_names_another_origin_or_makes_markup_of_text() {
        for name in ["/api-docs", "/api-docs/viewer.js", "/api-docs/viewer.css"] {
            let text = text(name);
            for forbidden in ["http://", "https://", "//cdn", "innerHTML", "eval(", "@import"] {
                assert!(!text.contains(forbidden), "{name}: {forbidden}");
            }
        }
    }

    #[test]
    fn what_is_no_file_of_it_is_left_to_others() {
        for path in ["/", "/api-docs-of-others", "/api-docs/nothing", "/cluster-linking"] {
            assert!(file(path).is_none(), "{path}");
        }
        assert!(text("/api-docs/openapi.json").starts_with('{'));
    }
}
