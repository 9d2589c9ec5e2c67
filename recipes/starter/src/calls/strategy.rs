//! The strategy that the settings select for the calls to a service.

use std::sync::Arc;

use quorate_recipes::discovery::{Candidates, Instance, LeastBusy, Random, RoundRobin, Strategy};
use serde::Deserialize;

use crate::{Result, settings::Settings};

pub(crate) struct Configured(Box<dyn Strategy>);

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Name {
    LeastBusy,
    RoundRobin,
    Random,
}

impl Configured {
    pub(crate) fn read(settings: &Settings, service: &str) -> Result<Self> {
        let prefix = format!("quorate.calls.{service}");
        let zone: Option<String> = settings.get(&format!("{prefix}.zone"))?;
        Ok(Self(match (settings.get(&format!("{prefix}.strategy"))?.unwrap_or(Name::LeastBusy), zone) {
            (Name::LeastBusy, zone) => Box::new(zone.into_iter().fold(LeastBusy::default(), LeastBusy::prefer_zone)),
            (_, Some(_)) => return Err(format!("{prefix}.zone needs the strategy least-busy; remove one").into()),
            (Name::RoundRobin, None) => Box::new(RoundRobin),
            (Name::Random, None) => Box::new(Random),
        }))
    }
}

impl Strategy for Configured {
    fn choose(&self, turn: usize, candidates: &[Arc<Instance>]) -> usize {
        self.0.choose(turn, candidates)
    }

    fn choose_among(&self, turn: usize, candidates: &Candidates<'_>) -> usize {
        self.0.choose_among(turn, candidates)
    }
}
