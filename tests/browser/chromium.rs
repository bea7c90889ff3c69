//! A real browser: Chromium without a window, driven by its DevTools protocol over a pair of sockets.
//!
//! Everything is blocking and in one thread. Events of the browser (errors, violated policies,
//! requests) are collected while waiting for responses, and checked at the end.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Instant;

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::real;
use crate::support::wait::{PATIENCE, eventually, holds_within};

/// No waiting for windows, sounds, updates or anybody else's servers.
const FLAGS: [&str; 14] = [
    "--headless=new",
    "--no-sandbox", // root has none, and the pages are our own
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-extensions",
    "--disable-sync",
    "--disable-component-update",
    "--disable-default-apps",
    "--disable-background-networking",
    "--disable-background-timer-throttling",
    "--no-first-run",
    "--no-default-browser-check",
    "--no-proxy-server",
    "--remote-debugging-pipe",
];

/// A browser with one open page.
#[derive(Debug)]
pub struct Browser {
    socket: BufReader<UnixStream>,
    session: String,
    last_call: u64,
    events: Vec<Value>,
    child: Child,
    profile: TempDir,
}

impl Browser {
    /// Starts the program and opens an empty page.
    pub fn start(program: &Path) -> Browser {
        let profile = tempfile::Builder::new()
            .prefix("tcpffee-browser-")
            .tempdir();
        let profile = profile.expect("a temporary directory can be made");
        let (ours, theirs) = UnixStream::pair().unwrap();
        ours.set_read_timeout(Some(PATIENCE)).unwrap();
        let child = real::command(Path::new("sh"), real::User::Same)
            // The browser reads calls from descriptor 3, and answers on descriptor 4.
            .args(["-c", r#"exec "$0" "$@" 3<&0 4>&0 </dev/null"#])
            .arg(program)
            .args(FLAGS)
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .arg("about:blank")
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .stderr(File::create(profile.path().join("stderr")).unwrap())
            .process_group(0) // its many processes end together
            .spawn()
            .expect("the browser can be started");
        let mut browser = Browser {
            socket: BufReader::new(ours),
            session: String::new(),
            last_call: 0,
            events: Vec::new(),
            child,
            profile,
        };
        browser.open_page();
        browser
    }

    fn open_page(&mut self) {
        let page = self.call("Target.createTarget", json!({"url": "about:blank"}));
        let attach = json!({"targetId": page["targetId"], "flatten": true});
        let attached = self.call("Target.attachToTarget", attach);
        self.session = text(&attached["sessionId"]);
        for domain in ["Page", "Runtime", "Log", "Network", "Audits"] {
            self.call(&format!("{domain}.enable"), json!({}));
        }
    }

    /// Goes to an address.
    pub fn go(&mut self, url: &str) {
        let answer = self.call("Page.navigate", json!({"url": url}));
        assert_eq!(answer["errorText"], Value::Null, "{url}");
    }

    /// The colours, and the width in pixels.
    pub fn look_as(&mut self, theme: &str, width: u32) {
        let features = json!([{"name": "prefers-color-scheme", "value": theme}]);
        self.call("Emulation.setEmulatedMedia", json!({"features": features}));
        let size = json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", size);
    }

    /// What a JavaScript expression gives, as JSON.
    pub fn evaluate(&mut self, expression: &str) -> Value {
        let asked = json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        let answer = self.call("Runtime.evaluate", asked);
        let thrown = &answer["exceptionDetails"];
        assert_eq!(*thrown, Value::Null, "{expression}");
        answer["result"]["value"].clone()
    }

    /// Waits until a JavaScript expression is true.
    pub fn wait_until(&mut self, what: &str, expression: &str) {
        eventually(what, || self.evaluate(expression) == json!(true));
    }

    /// Waits until the text of the element that a selector finds has these words.
    pub fn wait_text(&mut self, selector: &str, words: &str) {
        let expression = text_of(selector);
        let mut last = String::new();
        let holds = holds_within(PATIENCE, || {
            last = text(&self.evaluate(&expression));
            last.contains(words)
        });
        assert!(holds, "{selector} does not say {words:?} but {last:?}");
    }

    /// The text of the element that a selector finds, empty where there is none.
    pub fn text(&mut self, selector: &str) -> String {
        let found = self.evaluate(&text_of(selector));
        text(&found)
    }

    /// Clicks at the element that a selector finds, once it is there.
    pub fn click(&mut self, selector: &str) {
        let found = json!(selector);
        self.wait_until(
            &format!("{selector} is there to be clicked"),
            &format!(
                "(() => {{ const found = document.querySelector({found}); found?.click(); \
                 return found !== null; }})()"
            ),
        );
    }

    /// Types into the element that has the focus, key by key as far as the page can tell.
    pub fn type_text(&mut self, text: &str) {
        self.call("Input.insertText", json!({"text": text}));
    }

    /// Presses and releases Enter.
    pub fn press_enter(&mut self) {
        for kind in ["keyDown", "keyUp"] {
            let key = json!({
                "type": kind, "key": "Enter", "code": "Enter", "windowsVirtualKeyCode": 13,
                "text": "\r",
            });
            self.call("Input.dispatchKeyEvent", key);
        }
    }

    /// Everything that no page of ours may ever cause: errors in scripts or on the console,
    /// violated policies. That the proxy does not answer is not the page's fault and not among it.
    pub fn complaints(&mut self) -> Vec<String> {
        self.evaluate("1"); // all earlier events are received by now
        let complaints = self.events.iter().filter(|event| is_complaint(event));
        complaints.map(Value::to_string).collect()
    }

    /// The addresses that were asked for, `data:` left out.
    pub fn requests(&mut self) -> Vec<String> {
        self.evaluate("1");
        let sent = self.events_of("Network.requestWillBeSent");
        let addresses = sent.map(|event| text(&event["params"]["request"]["url"]));
        addresses.filter(|url| !url.starts_with("data:")).collect()
    }

    /// Answers that were neither 200 nor an accepted redirect, with their addresses.
    pub fn failed_answers(&mut self) -> Vec<String> {
        self.evaluate("1");
        let received = self.events_of("Network.responseReceived");
        let answers = received.map(|event| &event["params"]["response"]);
        let failed = answers.filter(|answer| answer["status"].as_u64().is_none_or(|s| s >= 400));
        failed
            .map(|answer| format!("{} {}", answer["status"], answer["url"]))
            .collect()
    }

    fn events_of<'a>(&'a self, method: &'a str) -> impl Iterator<Item = &'a Value> {
        self.events
            .iter()
            .filter(move |event| event["method"] == method)
    }

    /// One call, and its result.
    fn call(&mut self, method: &str, params: Value) -> Value {
        self.last_call += 1;
        let mut call = json!({"id": self.last_call, "method": method, "params": params});
        if !self.session.is_empty() {
            call["sessionId"] = json!(self.session);
        }
        let sent = self
            .socket
            .get_mut()
            .write_all(format!("{call}\0").as_bytes());
        sent.unwrap_or_else(|error| panic!("the browser takes {method}: {error}"));
        let deadline = Instant::now() + PATIENCE;
        loop {
            assert!(Instant::now() < deadline, "no answer to {method}");
            let message = self.receive(method);
            if message["id"] == json!(self.last_call) {
                assert_eq!(message["error"], Value::Null, "{method}");
                return message["result"].clone();
            }
            self.events.push(message);
        }
    }

    /// The next message. Each ends with a zero byte.
    fn receive(&mut self, method: &str) -> Value {
        let mut bytes = Vec::new();
        let read = self.socket.read_until(0, &mut bytes);
        assert_eq!(bytes.pop(), Some(0), "no answer to {method}: {read:?}");
        serde_json::from_slice(&bytes).expect("it speaks JSON")
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let output = fs::read_to_string(self.profile.path().join("stderr"));
            eprintln!("{}", output.unwrap_or_default());
            let wrong = self.events.iter().filter(|event| is_complaint(event));
            wrong.for_each(|event| eprintln!("from the browser: {event}"));
        }
        if let Some(group) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw) {
            let _ = kill_process_group(group, Signal::KILL);
        }
        let _ = self.child.wait();
    }
}

fn is_complaint(event: &Value) -> bool {
    let params = &event["params"];
    match event["method"].as_str().unwrap_or_default() {
        "Runtime.exceptionThrown" => true,
        "Runtime.consoleAPICalled" => ["error", "warning", "assert"]
            .iter()
            .any(|kind| params["type"] == *kind),
        "Log.entryAdded" => {
            params["entry"]["source"] != "network" && params["entry"]["level"] == "error"
        }
        "Audits.issueAdded" => params["issue"]["code"] == "ContentSecurityPolicyIssue",
        _ => false,
    }
}

fn text_of(selector: &str) -> String {
    let selector = json!(selector);
    format!("document.querySelector({selector})?.textContent ?? \"\"")
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
