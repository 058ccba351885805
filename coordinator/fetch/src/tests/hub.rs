//! Tests of the Hub's environment variables, rate limits, proxies, other programs' caches and the fallback.

use std::io::Read;
use std::net::TcpStream;

use super::*;

const TOKEN: (&str, &str) = ("HF_TOKEN", "hf_secret\n");
const AUTHORIZED: &str = "\nauthorization: bearer hf_secret";

fn resolve(set: &[(&str, &str)]) -> Source {
    super::resolve(Target::Weights, None, None, set).unwrap()
}

/// Makes `source` and its fallback expect [`FILE`] in place of the real weights.
fn expecting_file(mut source: Source) -> Source {
    source.checksum = Checksum::Sha256(sha256(FILE));
    source.fallback = source
        .fallback
        .map(|fallback| Box::new(expecting_file(*fallback)));
    source
}

/// Returns the source of ResNet18 with `hub` as `HF_ENDPOINT`.
fn from_hub(hub: &Server, set: &[(&str, &str)]) -> Source {
    let endpoint = format!("{}/", hub.url);
    expecting_file(resolve(&[set, &[("HF_ENDPOINT", &endpoint)]].concat()))
}

#[test]
fn the_token_follows_redirects_only_within_the_endpoint() {
    let cdn = serving();
    let elsewhere = format!("302 Found\r\nlocation: {}", cdn.url);
    let hub = Server::start(move |_, n| match n {
        0 => Reply::new("307 Temporary Redirect\r\nlocation: /renamed", b""),
        _ => Reply::new(&elsewhere, b""),
    });
    fetch(&from_hub(&hub, &[TOKEN]), &client()).unwrap();
    let first = hub.head(0);
    let path = "get /file/timm/resnet18.tv_in1k/resolve/main/model.safetensors ";
    assert!(first.starts_with(path), "{first}");
    for request in [first, hub.head(1)] {
        assert!(request.contains(AUTHORIZED), "{request}");
    }
    assert!(!cdn.head(0).contains("authorization"));
}

#[test]
fn no_other_source_gets_the_token() {
    let other_host = serving();
    let set = [TOKEN, ("FINETUNE_FETCH_WEIGHTS_URL", &other_host.url)];
    fetch(&expecting_file(resolve(&set)), &client()).unwrap();
    assert!(!other_host.head(0).contains("authorization"));

    let default = resolve(&[TOKEN]);
    assert!(default.token.is_some() && !format!("{default:?}").contains("secret"));
    assert_eq!(default.fallback.unwrap().token, None);
    let disabled = resolve(&[TOKEN, ("HF_HUB_DISABLE_IMPLICIT_TOKEN", "1")]);
    assert_eq!(disabled.token, None);
    let images = super::resolve(Target::Caltech101, None, None, &[TOKEN]);
    assert_eq!(images.unwrap().token, None);
}

#[test]
fn the_token_of_hf_auth_login_is_used_unless_a_variable_overrides_it() {
    let folder = tempfile::tempdir().unwrap();
    let home = ("HOME", folder.path().to_str().unwrap());
    assert_eq!(resolve(&[home]).token, None);
    std::fs::create_dir_all(folder.path().join(".cache/huggingface")).unwrap();
    for (file, token) in [
        (".cache/huggingface/token", "login\n"),
        ("token", "moved"),
        ("empty", "\n"),
    ] {
        std::fs::write(folder.path().join(file), token).unwrap();
    }
    for (variable, expected) in [
        (("HF_TOKEN", ""), Some("Bearer login")),
        (TOKEN, Some("Bearer hf_secret")),
        (("HF_HOME", "~"), Some("Bearer moved")),
        (("HF_TOKEN_PATH", "~/token"), Some("Bearer moved")),
        (("HF_TOKEN_PATH", "~/empty"), None),
        (("HF_HUB_DISABLE_IMPLICIT_TOKEN", "1"), None),
    ] {
        let token = resolve(&[home, variable]).token;
        let token = token.as_ref().map(|header| header.to_str().unwrap());
        assert_eq!(token, expected, "{variable:?}");
    }
}

#[test]
fn an_expired_token_does_not_keep_public_weights_away() {
    let hub = refusing("401 Unauthorized", 1);
    fetch(&from_hub(&hub, &[TOKEN]), &client()).unwrap();
    assert!(hub.head(0).contains(AUTHORIZED) && !hub.head(1).contains(AUTHORIZED));
}

#[test]
fn offline_mode_asks_only_a_url_that_the_user_gives() {
    let hub = serving();
    for value in ["1", "true", "YES", "on"] {
        let source = from_hub(&hub, &[("HF_HUB_OFFLINE", value)]);
        assert!(source.fallback.as_ref().unwrap().offline);
        let line = fetch(&source, &client()).unwrap_err();
        assert!(line.contains("HF_HUB_OFFLINE"), "{line}");
    }
    let older = ("TRANSFORMERS_OFFLINE", "1");
    let line = fetch(&from_hub(&hub, &[older]), &client()).unwrap_err();
    assert!(line.contains("TRANSFORMERS_OFFLINE"), "{line}");
    assert!(hub.starts().is_empty());
    fetch(
        &from_hub(&hub, &[("HF_HUB_OFFLINE", "0"), older]),
        &client(),
    )
    .unwrap();
    let set = [
        ("HF_HUB_OFFLINE", "1"),
        ("FINETUNE_FETCH_WEIGHTS_URL", &hub.url),
    ];
    fetch(&from_hub(&hub, &set), &client()).unwrap();
}

/// Downloads from a Hub whose first `refusals` answers are `status`. Returns the result and the seconds of
/// each wait.
fn limited(status: &'static str, refusals: usize) -> (Result<String, String>, Vec<u64>) {
    let hub = refusing(status, refusals);
    let (waited, waits) = std::sync::mpsc::channel();
    let client = Client {
        sleep: Box::new(move |time| waited.send(time.as_secs()).unwrap()),
        ..client()
    };
    let result = fetch(&from_hub(&hub, &[]), &client);
    (result, waits.try_iter().collect())
}

#[test]
fn a_rate_limit_is_waited_out_as_told_but_not_forever() {
    let (result, waits) = limited("429 Too Many\r\nratelimit: \"resolvers\";r=0;t=4", 4);
    assert_eq!((result.is_ok(), waits), (true, vec![5; 4]));
    let (result, waits) = limited("503 Busy\r\nretry-after: 40", 1);
    assert_eq!((result.is_ok(), waits), (true, vec![41]));
    for (status, expected) in [
        ("429 Too Many\r\nretry-after: 299", &[300, 300][..]),
        ("429 Too Many\r\nretry-after: 18446744073709551615", &[]),
        ("429 Too Many", &[1, 2]),
    ] {
        let (result, waits) = limited(status, usize::MAX);
        let line = result.unwrap_err();
        assert!(line.contains("rate limit"), "{line}");
        assert!(line.contains("HF_TOKEN"), "{line}");
        assert_eq!(waits, expected, "{status}");
    }
}

#[test]
fn torchvisions_file_stands_in_for_the_hubs() {
    let mut source = expecting_file(resolve(&[]));
    let real = resolve(&[]).fallback.unwrap();
    assert_eq!(
        real.url,
        "https://download.pytorch.org/models/resnet18-f37072fd.pth"
    );
    assert_eq!(real.checksum, Checksum::Sha256("f37072fd".into()));

    let hub = Server::start(|_, _| Reply::new("500 Internal Server Error", b""));
    let pytorch = Server::start(|start, n| match n {
        0 => Reply::file(start, FILE),
        _ => Reply::new("404 Not Found", b""),
    });
    (source.url, source.other) = (hub.url.clone(), None);
    source.fallback.as_mut().unwrap().url = pytorch.url.clone();
    assert_eq!(fetch(&source, &client()).unwrap(), "resnet18-f37072fd.pth");
    let line = fetch(&source, &client()).unwrap_err();
    assert!(line.contains(&hub.url), "{line}");

    // Whoever names a source or a checksum gets no file from elsewhere.
    for chosen in [
        ("HF_ENDPOINT", "http://mirror"),
        ("FINETUNE_FETCH_WEIGHTS_URL", "http://mirror/file"),
        ("FINETUNE_FETCH_WEIGHTS_SHA256", "694f673d"),
    ] {
        assert!(resolve(&[chosen]).fallback.is_none(), "{chosen:?}");
    }
}

#[test]
fn an_intact_file_in_another_programs_cache_is_copied() {
    let (home, hub) = (tempfile::tempdir().unwrap(), serving());
    let write = |path: &str, content: &[u8]| {
        let path = home.path().join(".cache").join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    };
    let set = [
        ("HOME", home.path().to_str().unwrap()),
        ("HF_HUB_OFFLINE", "1"),
    ];
    let fetched = || fetch(&from_hub(&hub, &set), &client());
    let repository = "huggingface/hub/models--timm--resnet18.tv_in1k";
    let snapshot = format!("{repository}/snapshots/c0ffee/model.safetensors");
    write(&format!("{repository}/refs/main"), b"c0ffee");
    write(&snapshot, b"damaged");
    assert!(fetched().is_err());
    write("torch/hub/checkpoints/resnet18-f37072fd.pth", FILE);
    assert_eq!(fetched().unwrap(), "resnet18-f37072fd.pth");
    write(&snapshot, FILE);
    assert_eq!(fetched().unwrap(), "resnet18.tv_in1k.safetensors");
    assert!(hub.starts().is_empty());
}

#[test]
fn nothing_is_downloaded_that_a_run_would_find() {
    let (own, of_torchvision) = ("resnet18.tv_in1k.safetensors", "resnet18-f37072fd.pth");
    for (folder, name) in [
        ("finetune/weights", own),
        ("finetune/weights", of_torchvision),
        ("torch/hub/checkpoints", of_torchvision),
    ] {
        let (cache, hub) = (tempfile::tempdir().unwrap(), serving());
        let folder = cache.path().join(folder);
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join(name), FILE).unwrap();
        let named = ("XDG_CACHE_HOME", cache.path().to_str().unwrap());
        let fetched = |other_host| {
            let mut source = expecting_file(resolve(&[named, (other_host, &hub.url)]));
            source.equivalent.as_mut().unwrap().checksum = source.checksum.clone();
            fetch(&source, &client()).unwrap()
        };
        assert_eq!(
            ["HF_ENDPOINT", "FINETUNE_FETCH_WEIGHTS_URL"].map(fetched),
            [name; 2]
        );
        assert!(hub.starts().is_empty(), "{name}");
        std::fs::write(folder.join(name), "damaged").unwrap();
        assert_eq!(fetched("HF_ENDPOINT"), own);
        assert_eq!(hub.starts().len(), 1);
    }
}

/// Starts a proxy for one connection, which it joins to `server` after the `handshake`. Returns its address.
fn proxy_to(server: &Server, handshake: fn(&mut TcpStream)) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let target = server.url.split('/').nth(2).unwrap().to_owned();
    std::thread::spawn(move || {
        let (mut near, _) = listener.accept().unwrap();
        handshake(&mut near);
        let far = TcpStream::connect(target).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| std::io::copy(&mut &near, &mut &far));
            let _ = std::io::copy(&mut &far, &mut &near);
        });
    });
    address
}

fn connect(stream: &mut TcpStream) {
    let lines = BufReader::new(&*stream).lines().map_while(Result::ok);
    lines.take_while(|line| !line.is_empty()).for_each(drop);
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
}

fn socks5(stream: &mut TcpStream) {
    // The greeting offers one method, and the request names an IPv4 address.
    for (length, reply) in [(3, &[5, 0][..]), (10, &[5, 0, 0, 1, 0, 0, 0, 0, 0, 0])] {
        stream.read_exact(&mut vec![0; length]).unwrap();
        stream.write_all(reply).unwrap();
    }
}

#[test]
fn downloads_go_through_http_and_socks_proxies() {
    let (direct, behind) = (serving(), serving());
    let through = |set: &[(&str, &str)]| {
        let mut client = client();
        client.proxies = Proxies::from_environment(environment(set));
        fetch(&from_hub(&direct, &[]), &client)
    };
    let socks = format!("socks5://{}", proxy_to(&behind, socks5));
    let http = proxy_to(&behind, connect);
    through(&[("ALL_PROXY", &socks), ("http_proxy", &http)]).unwrap();
    through(&[("ALL_PROXY", &socks)]).unwrap();
    assert_eq!((direct.starts().len(), behind.starts().len()), (0, 2));

    let refusing = Server::start(|_, _| Reply::new("407 Proxy Authentication Required", b""));
    let refusing = refusing.url.replace("//", "//user:secret@");
    for value in [&refusing, "ftp://user:secret@127.0.0.1"] {
        let line = through(&[("http_proxy", value)]).unwrap_err();
        assert!(line.contains("http_proxy"), "{line}");
        assert!(!line.contains("secret"), "{line}");
    }
    through(&[("http_proxy", &refusing), ("no_proxy", "127.0.0.0/8")]).unwrap();
}

#[test]
fn other_weights_of_timm_are_fetched_without_a_checksum_and_from_their_start() {
    let (hub, home) = (serving(), tempfile::tempdir().unwrap());
    let set = [("HF_ENDPOINT", hub.url.as_str())];
    let source = crate::sources::timm_file("resnet50.a1_in1k", "config.json", environment(&set));
    std::fs::write(home.path().join("config.json.part"), "ol").unwrap();
    let path = crate::obtain(&source, home.path(), &client()).unwrap();
    assert_eq!(std::fs::read(path).unwrap(), FILE);
    assert!(
        hub.head(0)
            .contains("/timm/resnet50.a1_in1k/resolve/main/config.json ")
    );
}
