//! Logs in to the web UI and the CLI with a real browser, through `oidc-provider` from npm. The
//! provider is at `localhost` and DTask at `127.0.0.1`, which are different sites for a browser.

mod proxy;

use std::net::TcpStream;
use std::process::{Child, Command};

use anyhow::{Context as _, Result, ensure};
use dtask_tests::browser::Browser;
use dtask_tests::process::{free_port, spawn};
use dtask_tests::root;
use serde_json::{Value, json};

use crate::sso::client::{Client, SESSION_COOKIE};
use crate::sso::mock::CLIENT_SECRET;
use crate::sso::{PATIENCE, Site, stdout};

const ALICE: &str = "corp:alice@example.com";
const BUTTON: &str = "Log in with Example <Corp>";
const ENTER: char = '\u{e007}';

/// A process that is killed when dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // A process that cannot be killed has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

struct Fixture {
    site: Site,
    browser: Browser,
    _provider: Process,
}

impl Fixture {
    fn start() -> Result<Self> {
        let (mut site, port) = (Site::new(1)?, free_port()?);
        let cli_redirect = format!("http://127.0.0.1:{}/callback", free_port()?);
        let mut node = Command::new("node");
        node.arg(root().join("tests/web/oidc-provider.js"));
        node.args([&port.to_string(), CLIENT_SECRET, &cli_redirect]);
        node.arg(format!("{}/v1/sso/callback", site.url()));
        let provider = Process(spawn(node, site.path("provider.log").as_ref())?);
        // A node that starts first would report the provider as unusable.
        site.cluster.until(
            "the provider, which `npm ci` in tests/web installs",
            PATIENCE,
            |_| Ok(TcpStream::connect(("127.0.0.1", port)).ok()),
        )?;
        site.start(&format!(
            r#"
            cli_redirect = "{cli_redirect}"
            [[provider]]
            name = "corp"
            label = "Example <Corp>"
            issuer = "http://localhost:{port}"
            client_id = "dtask"
            client_secret_file = "client.secret"
            scopes = ["email", "groups"]
            userinfo = true
            rule = [{{ match.groups = "operators", role = "operate" }}]
            "#
        ))?;
        let browser = Browser::start("Europe/Paris")?;
        browser.set_viewport(1280, "light")?;
        Ok(Self { site, browser, _provider: provider })
    }

    fn open(&self, path: &str) -> Result<()> {
        self.browser.open(&(self.site.url() + path))
    }

    /// Waits until an element shows a text.
    fn shows(&self, selector: &str, text: &str) -> Result<()> {
        let script = format!(
            r"return [...document.querySelectorAll({})].some((it) =>
                it.checkVisibility() && it.innerText.replace(/\s+/g, ' ').includes({}))",
            json!(selector),
            json!(text)
        );
        self.browser.until(&format!("{text:?} in {selector}"), &script)
    }

    /// Clicks the provider's button, and then an account on the provider's page.
    fn log_in_as(&self, account: &str) -> Result<()> {
        self.browser.click(".login a", BUTTON)?;
        self.browser.until("the provider's page", "return location.hostname === 'localhost'")?;
        self.browser.click("a", account)
    }

    fn type_into(&self, selector: &str, keys: &str) -> Result<()> {
        let field = format!("document.querySelector({})", json!(selector));
        self.browser.run(&format!("{field}.focus(); {field}.select()"))?;
        self.browser.press(keys)
    }

    /// Makes the page poll now, as when its tab becomes visible.
    fn refresh(&self) -> Result<()> {
        self.browser.run("document.dispatchEvent(new Event('visibilitychange'))").map(drop)
    }

    fn session_cookie(&self) -> Result<Option<Value>> {
        let all =
            self.browser.devtools("Network.getCookies", &json!({"urls": [self.site.url()]}))?;
        let all = all["cookies"].as_array().context("no cookies")?;
        Ok(all.iter().find(|cookie| cookie["name"] == SESSION_COOKIE).cloned())
    }

    /// axe-core finds no violation up to WCAG 2.2 AA, and the page does not scroll sideways.
    fn check_accessibility(&self) -> Result<()> {
        let axe =
            std::fs::read_to_string(root().join("tests/web/node_modules/axe-core/axe.min.js"))?;
        self.browser.run(&format!("{axe}; return true"))?;
        let check = "const runOnly = ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa'];
            const overflow = document.documentElement.scrollWidth > innerWidth ? ['too wide'] : [];
            return axe.run(document, {runOnly}).then(({violations}) =>
                [...overflow, ...violations.flatMap((it) => it.nodes.map((node) => it.id + node.html))])";
        for (width, theme) in [(390, "dark"), (1280, "light")] {
            self.browser.set_viewport(width, theme)?;
            let found = self.browser.run(check)?;
            ensure!(found == json!([]), "at {width} px: {found:#}");
        }
        Ok(())
    }
}

#[test]
fn logins_through_a_real_provider() -> Result<()> {
    let fixture = Fixture::start()?;
    for (name, step) in [
        ("refusal", person_without_a_rule_is_refused as fn(&Fixture) -> Result<()>),
        ("login", login_returns_to_the_requested_page),
        ("Back button", finished_login_leads_to_the_web_ui_from_the_provider),
        ("role", group_gives_a_role_and_the_audit_log_names_the_person),
        ("logout", cookie_is_no_token_and_ends_at_logout),
        ("ended session", ended_session_keeps_an_open_form),
        ("CLI", cli_logs_in_through_the_browser),
    ] {
        step(&fixture).with_context(|| format!("{name}\n{}", fixture.site.cluster.logs()))?;
    }
    let mut errors = fixture.browser.console_errors()?;
    // These are refused requests, advice on forms, and the icon of the CLI's page after it exited.
    errors.retain(|it| !["status of 40", "[DOM]", "favicon.ico"].iter().any(|ok| it.contains(ok)));
    ensure!(errors.is_empty(), "the browser reported errors: {errors:#?}");
    Ok(())
}

fn person_without_a_rule_is_refused(fixture: &Fixture) -> Result<()> {
    fixture.open("/")?;
    fixture.shows(".login", BUTTON)?;
    fixture.check_accessibility()?;
    fixture.log_in_as("bob")?;
    fixture.shows("body", "no rule admits")?;
    ensure!(fixture.session_cookie()?.is_none(), "a refused login set the cookie");
    fixture.check_accessibility()?;
    fixture.browser.click("a", "Log in with another account")?;
    fixture.browser.until("the provider's page", "return location.hostname === 'localhost'")?;
    fixture.browser.click("a", "bob")?;
    fixture.shows("body", "no rule admits")?;
    // The page offers a way back, and nothing starts another login by itself.
    fixture.browser.click("a", "")?;
    fixture.shows(".login", BUTTON)
}

fn login_returns_to_the_requested_page(fixture: &Fixture) -> Result<()> {
    fixture.site.admin("submit report --id nightly --every 1h --name a&b")?;
    let page = "/tasks?name=a%26b#tz=UTC";
    fixture.open(page)?;
    fixture.log_in_as("alice")?;
    // The provider's site began this navigation, so it carried no `SameSite=Strict` cookie.
    fixture.shows("main table", "a&b")?;
    let address = fixture.browser.text("return location.href")?;
    ensure!(address == fixture.site.url() + page, "the login led to {address}");
    fixture.browser.click("button.account", "")?;
    fixture.shows("#account", &format!("Logged in as {ALICE} Role: operate Session ends"))?;
    fixture.check_accessibility()
}

/// After the Back button, a provider repeats its response. That navigation comes from another site,
/// so it lacks the session's cookie.
fn finished_login_leads_to_the_web_ui_from_the_provider(fixture: &Fixture) -> Result<()> {
    let Fixture { site, browser, .. } = fixture;
    browser.navigate(&format!("{}/v1/sso/login", site.url()))?;
    browser.until("the provider's page", "return location.hostname === 'localhost'")?;
    browser.run(&format!("location = '{}/v1/sso/callback?code=used&state=used'", site.url()))?;
    browser.until("the web UI", "return location.pathname === '/'")?;
    fixture.shows("main", "Upcoming runs")
}

fn group_gives_a_role_and_the_audit_log_names_the_person(fixture: &Fixture) -> Result<()> {
    fixture.open("/cluster")?;
    fixture.browser.click("button", "Pause cluster")?;
    fixture.browser.click("dialog button[type=submit]", "")?;
    fixture.shows("main", "Paused since")?;
    let tokens = fixture.browser.run("return fetch('/v1/tokens').then((it) => it.status)")?;
    ensure!(tokens == 403, "an operator's request for the tokens got {tokens}");
    fixture.site.cluster.until("the entry in the audit log", PATIENCE, |_| {
        Ok(fixture.site.admin("audit --action pause_cluster")?.contains(ALICE).then_some(()))
    })?;
    fixture.open("/audit")?;
    fixture.shows("tr", &format!("{ALICE} pause cluster"))
}

fn cookie_is_no_token_and_ends_at_logout(fixture: &Fixture) -> Result<()> {
    let cookie = fixture.session_cookie()?.context("no cookie")?;
    let is_protected = cookie["httpOnly"] == true && cookie["secure"] == true;
    ensure!(is_protected && cookie["sameSite"] == "Strict", "{cookie}");
    let secret = cookie["value"].as_str().context("no value")?;
    ensure!(!secret.contains("eyJ"), "the cookie holds a JWT of the provider");
    ensure!(Client::with_bearer(&fixture.site, secret).status()? == 401, "it is a bearer token");
    let mut copy = Client::new(&fixture.site);
    copy.cookies.insert(SESSION_COOKIE.to_owned(), secret.to_owned());
    ensure!(copy.status()? == 200, "a copy of the cookie is refused before the logout");

    // The first request to log out is lost, which the page must not hide.
    let lose = "const real = fetch;
        fetch = (path, how) =>
            path === '/v1/logout' ? ((fetch = real), Promise.reject()) : real(path, how)";
    fixture.browser.run(lose)?;
    fixture.browser.click("button.account", "")?;
    fixture.browser.click("#account button", "Log out")?;
    fixture.shows("#account [role=alert]", "The session was not revoked")?;
    fixture.browser.click("#account button", "Log out")?;
    fixture.shows(".login", BUTTON)?;
    ensure!(fixture.session_cookie()?.is_none(), "the browser still has the cookie");
    ensure!(copy.status()? == 401, "a copy of the cookie outlives the logout");
    Ok(())
}

/// A page cannot tell a revoked session from an expired one, so this test need not wait for expiry.
fn ended_session_keeps_an_open_form(fixture: &Fixture) -> Result<()> {
    let Fixture { site, browser, .. } = fixture;
    fixture.open("/new")?;
    fixture.log_in_as("alice")?;
    fixture.shows("h1", "New task")?;
    fixture.type_into("main input[list=types]", "unsaved")?;
    site.admin(&format!("token revoke --subject {ALICE}"))?;
    fixture.refresh()?;
    fixture.shows(".login", "Your session has ended")?;
    fixture.shows(".login a[target]", "new tab")?;

    // The form for access tokens is there beside the provider's button.
    fixture.type_into("#token", &format!("dtask_wrong{ENTER}"))?;
    fixture.shows(".login [role=alert]", "Login failed")?;
    fixture.type_into("#token", &format!("{}{ENTER}", site.create_token("office", "submit")?))?;
    let kept = "return document.querySelector('main input[list=types]')?.value === 'unsaved'";
    browser.until("the form with its text", kept)?;
    browser.click("button.account", "")?;
    fixture.shows("#account", "Logged in as office Role: submit")
}

fn cli_logs_in_through_the_browser(fixture: &Fixture) -> Result<()> {
    let Fixture { site, browser, .. } = fixture;
    // Returns whether `dtask login` succeeded, and its output.
    let log_in_as = |account: &str| -> Result<(bool, String)> {
        let log = site.path(&format!("login-{account}.log"));
        let line = format!("login {} --ca {} --no-browser", site.url(), site.path("ca.pem"));
        let line = if account == "alice" { line + " --other-account" } else { line };
        std::fs::write(&log, "")?;
        let mut login = Process(spawn(site.user(&line), log.as_ref())?);
        let address = site.cluster.until("the address to open", PATIENCE, |_| {
            let output = std::fs::read_to_string(&log)?;
            let lines = output.rsplit_once('\n').unwrap_or_default().0;
            let mut words = lines.split_whitespace();
            Ok(words.find(|it| it.starts_with("http://localhost:")).map(str::to_owned))
        })?;
        ensure!(address.contains("prompt=login") == (account == "alice"), "{address}");
        browser.navigate(&address)?;
        browser.click("a", account)?;
        let status =
            site.cluster.until("`dtask login` exits", PATIENCE, |_| Ok(login.0.try_wait()?))?;
        Ok((status.success(), std::fs::read_to_string(&log)?))
    };
    let file = site.cluster.folder().join("config/dtask/login.access");
    let (succeeded, output) = log_in_as("bob")?;
    ensure!(!succeeded && output.contains("no rule admits") && !file.exists(), "{output}");
    ensure!(output.contains("--other-account"), "the refusal has no hint: {output}");
    let (succeeded, output) = log_in_as("alice")?;
    ensure!(succeeded && output.contains(ALICE), "{output}");

    stdout(&site.user("queue pause mail").output()?)?;
    site.cluster.until("the entry in the audit log", PATIENCE, |_| {
        Ok(site.admin("audit mail")?.contains(ALICE).then_some(()))
    })?;
    // The invalid label would stop a worker that has passed its checks.
    let worker = site.user("work --allow-exec --label invalid").output()?;
    let refusal = String::from_utf8_lossy(&worker.stderr);
    ensure!(refusal.starts_with("error: any task's command could use your login"), "{refusal}");

    let copy_session = || -> Result<Client> {
        let saved = std::fs::read_to_string(&file)?;
        let secret = saved.split('"').find(|it| it.starts_with("dtask_")).context("no secret")?;
        Ok(Client::with_bearer(site, secret))
    };
    let mut replaced = copy_session()?;
    let (succeeded, output) = log_in_as("alice")?;
    ensure!(succeeded && replaced.status()? == 401, "the replaced session is valid: {output}");
    let mut copy = copy_session()?;
    ensure!(copy.status()? == 200, "the session is refused before the logout");
    stdout(&site.user("login --logout").output()?)?;
    ensure!(!file.exists() && copy.status()? == 401, "the session outlives the logout");
    Ok(())
}
