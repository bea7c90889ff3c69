//! Tests that all files of the dashboard and the API explorer exist, and comply with their
//! Content-Security-Policy.

use super::*;

fn text(path: &str) -> String {
    let file = file(path).unwrap_or_else(|| panic!("{path} is served"));
    String::from_utf8(file.body.into_owned()).expect("these files are text")
}

/// Returns each part of `text` between an occurrence of `start` and the next double quote.
fn quoted<'a>(text: &'a str, start: &'a str) -> impl Iterator<Item = &'a str> {
    let rests = text.split(start).skip(1);
    rests.filter_map(|rest| rest.split('"').next())
}

/// Resolves a relative URL as a browser does on the page with the path `at`.
fn resolve(at: &str, relative: &str) -> String {
    let mut parts: Vec<&str> = at.split('/').collect();
    parts.pop();
    for part in relative.split('/') {
        match part {
            "." => {}
            ".." => drop(parts.pop()),
            name => parts.push(name),
        }
    }
    parts.join("/")
}

/// Returns the paths of the dashboard, the API explorer, and all files that they refer to, directly
/// or indirectly.
fn found_by_a_browser() -> Vec<String> {
    let mut found = vec!["/".to_owned(), "/ui/v1/".to_owned()];
    let mut next = 0;
    while next < found.len() {
        let path = found[next].clone();
        next += 1;
        let text = text(&path);
        let named = match file(&path).expect("it was found").content_type {
            HTML => [quoted(&text, "src=\""), quoted(&text, "href=\"")],
            SCRIPT if path.starts_with("/dashboard/") => {
                [quoted(&text, " from \""), quoted(&text, "import \"")]
            }
            _ => continue,
        };
        for relative in named.into_iter().flatten() {
            let target = resolve(&path, relative);
            let is_of_the_server = ["/spec/v1/", "/metrics", "/api/v1/"].contains(&target.as_str());
            if !relative.starts_with('#') && !is_of_the_server && !found.contains(&target) {
                found.push(target);
            }
        }
    }
    found
}

#[test]
fn the_pages_refer_to_every_file_and_only_to_existing_ones() {
    let found = found_by_a_browser();
    for path in &found {
        assert!(
            file(path).is_some_and(|file| !file.body.is_empty()),
            "{path}"
        );
    }
    for (path, ..) in FILES {
        assert!(
            found.iter().any(|named| named == path),
            "{path} is not used"
        );
    }
    for path in [
        "",
        "/index.html",
        "/dashboard",
        "/dashboard/",
        "/ui/v1",
        "/ui/v1/../v1/",
    ] {
        assert_eq!(file(path), None, "{path}");
    }
}

#[test]
fn no_page_uses_another_host_or_inline_scripts_and_styles() {
    for &(path, content_type, ..) in FILES {
        let text = text(path);
        let foreign = text.replace("http://www.w3.org/2000/svg", "");
        for word in [
            "http://",
            "https://",
            "@import",
            "innerHTML",
            "eval(",
            "document.write",
        ] {
            assert!(!foreign.contains(word), "{path} has {word}");
        }
        if content_type == HTML {
            for word in [
                "<style",
                " style=",
                "<script>",
                " onclick",
                " onload",
                "javascript:",
            ] {
                assert!(!text.contains(word), "{path} has {word}");
            }
        }
    }
}

#[test]
fn the_explorer_has_its_licence_and_notice() {
    assert!(text("/ui/v1/swagger-ui.js").contains("SwaggerUIBundle"));
    assert!(text("/ui/v1/swagger-ui.css").contains(".swagger-ui"));
    assert!(text("/ui/v1/swagger-ui-license.txt").contains("Apache License"));
    assert!(text("/ui/v1/swagger-ui-notice.txt").contains("SmartBear"));
}
