//! `quorate_recipes`.

use std::{
    error::Error as StdError,
    hash::Hash,
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use quorate::Client;
use quorate_recipes::{
    app::{AppError, Health, NotReady, Running},
    calls::{Grpc, Http, Idempotent},
    config::{BindError, ConfigBuilder, ConfigError, Precedence},
    discovery::{
        Balancer, Candidates, Change, DiscoveryError, Instance, InstanceBuilder, InstanceError, LeastBusy, Listener,
        NoInstances, Pick, Registry, ServiceView, Strategy,
    },
    election::{CandidateState, ElectionBuilder, Enter, Layout},
    job::{JobBuilder, Missed, Run},
    lock::WaitEvent,
    *,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{body::Body, client::GrpcService, codegen::http::StatusCode, transport::Endpoint};

use super::{future, stream};

const TIME: Duration = Duration::ZERO;

api! {
    (client: &Client, instance: InstanceBuilder, it: App, registry: Registry, token: &CancellationToken) {
        App::new(client, instance).registry(registry).drain_for(TIME).stop_within(TIME).stop_on(token) => app::App;
        it.run(|_: Running| async { io::Result::Ok(()) }).await => Result<(), AppError>;
        registry.within(TIME).leave_within(TIME) => Registry;
    }
    (it: &Running, health: &Health) {
        (it.health(), it.leaving(), it.stop_within()) => (Health, CancellationToken, Duration);
        future(it.stopping()) => ();
        it.spawn(|_: CancellationToken| async { Err("displayable") }) => ();
        health.check() => Result<(), NotReady>;
        health.response() => (StatusCode, String);
        health.ready().await => ();
        NotReady::Leaving => NotReady;
    }
    (it: &Balancer<impl Strategy>, erased: &Balancer<dyn Strategy>, pick: &Pick) {
        it.grpc().wait_up_to(TIME).attempt_within(TIME).endpoint(|endpoint: Endpoint| Ok(endpoint)) => Grpc;
        it.http().wait_up_to(TIME).attempt_within(TIME) => Http;
        [erased.pick(), erased.pick_other(pick)] => [Result<Pick, NoInstances>; 2];
        (erased.clone(), erased.view()) => (Balancer<dyn Strategy>, &ServiceView);
    }
    (it: &Candidates<'_>, strategy: &dyn Strategy, zone: impl Into<String>) {
        [it.instances(), it.left_out()] => [&[Arc<Instance>]; 2];
        [it.under_way(0usize), strategy.choose_among(0usize, it)] => [usize; 2];
        LeastBusy::default().prefer_zone(zone) => LeastBusy;
    }
    (it: InstanceBuilder, listener: &impl Listener, view: &ServiceView, all: impl IntoIterator<Item = Instance>) {
        it.listener(listener) => InstanceBuilder;
        ServiceView::fixed("service", all) => ServiceView;
        stream(view.changes_from_now()) => Change;
    }
    (it: &Election, builder: ElectionBuilder, token: &CancellationToken) {
        it.enter().timeout(TIME).cancel_on(token).on_position(|_: usize| ()).on_event(|_: WaitEvent| ()) => Enter<'_>;
        it.enter().await => Result<Leadership>;
        it.watch_state() => watch::Receiver<CandidateState>;
        stream(it.states()) => CandidateState;
        builder.layout(Layout::Latch).layout(Layout::Selector) => ElectionBuilder;
    }
    (client: &Client, path: impl Into<String>, it: JobBuilder, job: &job::Job, run: &Run, text: &str) {
        Job::builder(client, path).cron(text, text).every(TIME).until_done().grace(TIME) => JobBuilder;
        it.missed(Missed::Skip).missed(Missed::RunOnce).shedlock(path, TIME, TIME).clock(SystemTime::now) => JobBuilder;
        it.build() => Result<Job>;
        job.path() => &str;
        job.run(CancellationToken::new(), |_: Run| async { io::Result::Ok(0u8) }).await => Result<()>;
        (run.due(), run) => (SystemTime, &Hold);
    }
    (it: &Hold, state: HoldState, token: FencingToken, freshness: Freshness, config: ConfigBuilder) {
        it.watch_state() => watch::Receiver<HoldState>;
        stream(it.states()) => HoldState;
        (state.remaining(), token.as_i64(), freshness.age()) => (Option<Duration>, i64, Duration);
        config.precedence(Precedence::Bootstrap).precedence(Precedence::ConfigImport) => ConfigBuilder;
    }
    (it: Error, discovery: DiscoveryError, config: ConfigError, text: String, source: Box<dyn StdError + Send + Sync>) {
        [it.is_retryable(), discovery.is_retryable(), config.is_retryable()] => [bool; 3];
        [it.is_unknown_outcome(), discovery.is_unknown_outcome(), config.is_unknown_outcome()] => [bool; 3];
        [Error::Discovery(discovery), Error::Config(config)] => [Error; 2];
        [AppError::Discovery(discovery), AppError::Server(source)] => [AppError; 2];
        AppError::Signals(io::Error::other(text)) => AppError;
        Idempotent => Idempotent;
    }
}

/// Checks the fields of variants that other crates can match but not construct.
macro_rules! variants {
    ($($owner:ident::$variant:ident { $($field:ident: $type:ty),* })*) => {
        $(const _: fn($owner) = |it| {
            if let $owner::$variant { $($field,)* .. } = it {
                $(let _: $type = $field;)*
            }
        };)*
    };
}

variants! {
    NotReady::Starting { trouble: Option<String> }
    Error::Schedule { schedule: String, reason: String }
    DiscoveryError::Timeout { path: String, what: &'static str, within: Duration }
    DiscoveryError::LeftToSession { path: String }
    InstanceError::Address { address: String, reason: &'static str }
    InstanceError::Unclear { found: String }
    InstanceError::Listener { message: String }
}

fields! {
    NoInstances { tried: usize }
}

implements! {
    [From<DiscoveryError> + From<ConfigError> + From<InstanceError> + From<BindError>] for Error;
    [StdError + From<DiscoveryError> + From<io::Error>] for AppError;
    [StdError + Clone + Eq] for NotReady;
    [Clone] for Health, Running, Job;
    [Copy] for Candidates<'static>;
    [Copy + Eq + Default] for Idempotent, Layout, Missed;
    [Copy + Eq + Default + Hash] for Precedence;
    [Clone + Strategy] for LeastBusy;
    [Clone + GrpcService<Body>] for Grpc;
    [Clone + reqwest_middleware::Middleware] for Http;
    [Listener] for std::net::TcpListener, tokio::net::TcpListener, MyListener;
    [] for App, JobBuilder, Run;
}

#[derive(Debug)]
struct MyListener(SocketAddr);

impl Listener for MyListener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.0)
    }
}

struct MyStrategy;

impl Strategy for MyStrategy {
    fn choose(&self, _: usize, _: &[Arc<Instance>]) -> usize {
        0
    }

    fn choose_among(&self, _: usize, _: &Candidates<'_>) -> usize {
        0
    }
}
