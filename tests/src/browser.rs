//! Drives headless Chromium through WebDriver.

use std::fmt::Write as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use serde_json::{Value, json};

use crate::process::free_port;

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(40);
const HEIGHT: u32 = 900;

/// A browser with one tab. Dropping it closes the browser.
#[derive(Debug)]
pub struct Browser {
    driver: Child,
    agent: ureq::Agent,
    session: String,
}

impl Browser {
    /// Starts a browser with a fresh profile in the time zone `zone`.
    pub fn start(zone: &str) -> Result<Self> {
        let port = free_port()?;
        let driver = Command::new("chromedriver")
            .arg(format!("--port={port}"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("cannot start chromedriver: install chromium and chromium-driver")?;
        let agent = ureq::Agent::config_builder()
            .timeout_global(Some(TIMEOUT))
            .http_status_as_error(false)
            .build()
            .into();
        let mut browser = Self { driver, agent, session: format!("http://127.0.0.1:{port}") };
        // Chromium runs as root only without its sandbox, and /dev/shm is small in containers.
        let words = ["--headless=new", "--no-sandbox", "--disable-dev-shm-usage", "--disable-gpu"];
        let wanted = json!({"capabilities": {"alwaysMatch": {
            "goog:chromeOptions": {"args": words},
            "goog:loggingPrefs": {"browser": "ALL"},
            // A secured cluster uses its own CA.
            "acceptInsecureCerts": true,
        }}});
        let session = poll("a session", || browser.call("session", &wanted).ok())?;
        let id = session["sessionId"].as_str().context("the session has no name")?.to_owned();
        write!(browser.session, "/session/{id}")?;
        browser.devtools("Emulation.setTimezoneOverride", &json!({"timezoneId": zone}))?;
        Ok(browser)
    }

    /// Sets the viewport width and the colour scheme, `light` or `dark`.
    pub fn set_viewport(&self, width: u32, theme: &str) -> Result<()> {
        let size =
            json!({"width": width, "height": HEIGHT, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", &size)?;
        let features = json!({"features": [
            {"name": "prefers-color-scheme", "value": theme},
            {"name": "prefers-reduced-motion", "value": "reduce"},
        ]});
        self.devtools("Emulation.setEmulatedMedia", &features).map(|_| ())
    }

    /// Opens an address, and waits until the page has all its data.
    pub fn open(&self, url: &str) -> Result<()> {
        self.navigate(url)?;
        self.ready()
    }

    /// Loads an address that need not be a page of the web UI.
    pub fn navigate(&self, url: &str) -> Result<()> {
        self.call("url", &json!({ "url": url })).map(drop)
    }

    /// Waits until the page at the present address has all its data.
    pub fn ready(&self) -> Result<()> {
        let script = "return document.body?.dataset.ready === location.pathname + location.search";
        self.until("the page's data", script)
    }

    /// Waits until a script returns true.
    pub fn until(&self, what: &str, script: &str) -> Result<()> {
        let met = poll(what, || (self.run(script).ok()? == Value::Bool(true)).then_some(()));
        met.with_context(|| {
            let page = self.run("return location.href + '\\n' + document.body.innerText");
            format!(
                "the page shows\n{}",
                page.ok().and_then(|it| it.as_str().map(str::to_owned)).unwrap_or_default()
            )
        })
    }

    /// Runs a script and returns its result.
    pub fn run(&self, script: &str) -> Result<Value> {
        self.call("execute/sync", &json!({"script": script, "args": []}))
    }

    /// Runs a script that returns a string.
    pub fn text(&self, script: &str) -> Result<String> {
        Ok(self.run(script)?.as_str().context(script.to_owned())?.to_owned())
    }

    /// Clicks the first element that matches `selector` and whose text starts with `text`. Like a
    /// real click, it fails while another element covers it.
    pub fn click(&self, selector: &str, text: &str) -> Result<()> {
        let script = format!(
            "return [...document.querySelectorAll({})].find((it) => (it.innerText ?? it.textContent).trim().startsWith({}))",
            json!(selector),
            json!(text)
        );
        poll(&format!("{selector} that says {text:?}"), || {
            let found = self.run(&script).ok()?;
            let element = found.as_object()?.values().next()?.as_str()?.to_owned();
            self.call(&format!("element/{element}/click"), &json!({})).ok()
        })?;
        Ok(())
    }

    /// Presses keys one after the other, wherever the focus is.
    pub fn press(&self, keys: &str) -> Result<()> {
        let actions: Vec<Value> = keys
            .chars()
            .flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key})))
            .collect();
        let source = json!({"actions": [{"type": "key", "id": "keys", "actions": actions}]});
        self.call("actions", &source).map(|_| ())
    }

    /// The browser's log since the last call: script errors, policy violations and missing files.
    pub fn console_errors(&self) -> Result<Vec<String>> {
        let entries = self.call("se/log", &json!({"type": "browser"}))?;
        let entries = entries.as_array().context("no log")?.iter();
        Ok(entries.filter_map(|entry| entry["message"].as_str().map(str::to_owned)).collect())
    }

    /// Takes a screenshot from the top of the page, as `png` or `webp`.
    pub fn screenshot(&self, width: u32, height_max: u32, format: &str) -> Result<Vec<u8>> {
        let height = self.run("return document.documentElement.scrollHeight")?;
        let height = height.as_u64().context("no height")?.min(height_max.into());
        let clip = json!({"x": 0, "y": 0, "width": width, "height": height, "scale": 1});
        let wanted = json!({"format": format, "captureBeyondViewport": true, "clip": clip});
        let picture = self.devtools("Page.captureScreenshot", &wanted)?;
        let data = picture["data"].as_str().context("no picture")?;
        Ok(base64::engine::general_purpose::STANDARD.decode(data)?)
    }

    /// Sends a Chrome DevTools Protocol command.
    pub fn devtools(&self, command: &str, parameters: &Value) -> Result<Value> {
        self.call("goog/cdp/execute", &json!({"cmd": command, "params": parameters}))
    }

    fn call(&self, path: &str, body: &Value) -> Result<Value> {
        let mut answer = self.agent.post(format!("{}/{path}", self.session)).send_json(body)?;
        let answer: Value = answer.body_mut().with_config().limit(64 << 20).read_json()?;
        let value = &answer["value"];
        ensure!(value["error"].is_null(), "{path}: {}: {}", value["error"], value["message"]);
        Ok(value.clone())
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Ending the session closes the browser. If the driver is gone, so is the browser.
        let _ = self.agent.delete(&self.session).call();
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}

/// Polls until `there` returns a value, or times out.
fn poll<T>(what: &str, mut there: impl FnMut() -> Option<T>) -> Result<T> {
    let begin = Instant::now();
    loop {
        if let Some(it) = there() {
            return Ok(it);
        }
        if begin.elapsed() > TIMEOUT {
            bail!("no {what} within {} s", TIMEOUT.as_secs());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
