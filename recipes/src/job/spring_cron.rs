//! Six-field cron expressions with the meaning that they have in Spring's `@Scheduled`.
//!
//! They differ from crontab's in more than the extra field: a day must match both day fields, `5/15` is a valid step,
//! and `*/2` in the day-of-week field counts from Monday.

use jiff::{
    SignedDuration, Timestamp,
    civil::{Date, DateTime, Time},
    tz::{AmbiguousOffset, TimeZone},
};

/// The longest gap between two matching days is 40 years, for 29 February on a given day of the week.
const SEARCH_YEARS: i16 = 41;
const ONE_SECOND: SignedDuration = SignedDuration::from_secs(1);
const FRIDAY: i8 = 5;

const SECOND: Field = Field { name: "second", min: 0, max: 59, names: &[] };
const MINUTE: Field = Field { name: "minute", min: 0, max: 59, names: &[] };
const HOUR: Field = Field { name: "hour", min: 0, max: 23, names: &[] };
const DAY: Field = Field { name: "day of the month", min: 1, max: 31, names: &[] };
const MONTH: Field = Field {
    name: "month",
    min: 1,
    max: 12,
    names: &["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"],
};
/// Sunday is both 0 and 7.
const WEEKDAY: Field =
    Field { name: "day of the week", min: 0, max: 7, names: &["MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN"] };

/// A parsed expression.
#[derive(Clone, Debug)]
pub(super) struct SpringCron {
    seconds: Values,
    minutes: Values,
    hours: Values,
    days: Vec<DayRule>,
    months: Values,
    weekdays: Vec<DayRule>,
    /// Whether it names times of day, which are due once even if a clock change skips or repeats them.
    is_fixed_time: bool,
}

impl SpringCron {
    /// Parses the six fields, seconds first. The error names the invalid field.
    pub(super) fn parse([seconds, minutes, hours, days, months, weekdays]: [&str; 6]) -> Result<Self, String> {
        Ok(Self {
            seconds: SECOND.values(seconds)?,
            minutes: MINUTE.values(minutes)?,
            hours: HOUR.values(hours)?,
            days: DAY.list(days, DayRule::of_month)?,
            months: MONTH.values(months)?,
            weekdays: WEEKDAY.list(weekdays, DayRule::of_week)?,
            is_fixed_time: ![seconds, minutes, hours].iter().any(|field| field.contains(['*', '/'])),
        })
    }

    /// The first due time after `after`.
    pub(super) fn next(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let from = Timestamp::from_second(after.as_second().checked_add(1)?).ok()?;
        if self.is_fixed_time { self.next_fixed(from, zone) } else { self.next_periodic(from, zone) }
    }

    /// A skipped time is due when the clocks change, and a repeated time is due the first time.
    fn next_fixed(&self, from: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        // From the local time of the second before, so that a gap that closes at `from` is still searched.
        let mut local = zone.to_datetime(from.checked_sub(ONE_SECOND).ok()?);
        loop {
            local = self.first_match(local.checked_add(ONE_SECOND).ok()?)?;
            let candidates = zone.to_ambiguous_timestamp(local);
            let is_skipped = matches!(candidates.offset(), AmbiguousOffset::Gap { .. });
            let earlier = candidates.earlier().ok()?;
            let due = if is_skipped { zone.following(earlier).next()?.timestamp() } else { earlier };
            if due >= from {
                return Some(due);
            }
        }
    }

    /// Every instant whose local time matches is due.
    fn next_periodic(&self, mut from: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let last_year = zone.to_datetime(from).year() + SEARCH_YEARS;
        loop {
            let offset = zone.to_offset(from);
            let local = self.first_match(offset.to_datetime(from)).filter(|local| local.year() <= last_year)?;
            let due = offset.to_timestamp(local).ok()?;
            match zone.following(from).next().map(|change| change.timestamp()) {
                Some(change) if change <= due => from = change,
                _ => return Some(due),
            }
        }
    }

    /// The first matching local time at or after `from`.
    fn first_match(&self, from: DateTime) -> Option<DateTime> {
        let mut date = from.date();
        let mut time = from.time();
        while date.year() <= from.year() + SEARCH_YEARS {
            if !self.months.contains(date.month()) {
                date = date.last_of_month();
            } else if [&self.days, &self.weekdays].iter().all(|rules| rules.iter().any(|rule| rule.matches(date)))
                && let Some(time) = self.first_time(time)
            {
                return Some(date.to_datetime(time));
            }
            date = date.tomorrow().ok()?;
            time = Time::midnight();
        }
        None
    }

    fn first_time(&self, from: Time) -> Option<Time> {
        for hour in self.hours.at_least(from.hour()) {
            let is_first_hour = hour == from.hour();
            for minute in self.minutes.at_least(if is_first_hour { from.minute() } else { 0 }) {
                let is_first_minute = is_first_hour && minute == from.minute();
                if let Some(second) = self.seconds.at_least(if is_first_minute { from.second() } else { 0 }).next() {
                    return Time::new(hour, minute, second, 0).ok();
                }
            }
        }
        None
    }
}

/// A set of numbers below 60.
#[derive(Clone, Copy, Debug)]
struct Values(u64);

impl Values {
    fn contains(self, value: i8) -> bool {
        self.0 & (1 << value) != 0
    }

    fn at_least(self, min: i8) -> impl Iterator<Item = i8> {
        (min..60).filter(move |value| self.contains(*value))
    }
}

/// One list item of a day field.
#[derive(Clone, Copy, Debug)]
enum DayRule {
    Days(Values),
    /// `L` and `L-3`.
    BeforeLastDay(i8),
    /// `LW`.
    LastWorkday,
    /// `15W`.
    NearestWorkday(i8),
    Weekdays(Values),
    /// `FRIL`.
    Last {
        weekday: i8,
    },
    /// `FRI#2`.
    Nth {
        weekday: i8,
        nth: i8,
    },
}

impl DayRule {
    fn of_month(item: &str) -> Option<Self> {
        Some(match (item, item.strip_prefix("L-"), item.strip_suffix('W')) {
            ("?", ..) => Self::Days(DAY.range("*")?),
            ("L", ..) => Self::BeforeLastDay(0),
            ("LW", ..) => Self::LastWorkday,
            (_, Some(days), _) => Self::BeforeLastDay(DAY.number(days)?),
            (_, _, Some(day)) => Self::NearestWorkday(DAY.number(day)?),
            _ => Self::Days(DAY.range(item)?),
        })
    }

    fn of_week(item: &str) -> Option<Self> {
        let weekday = |text| WEEKDAY.number(text).map(|day| if day == 0 { 7 } else { day });
        Some(match (item, item.strip_suffix('L'), item.split_once('#')) {
            ("?", ..) => Self::Weekdays(WEEKDAY.range("*")?),
            (_, Some(day), _) => Self::Last { weekday: weekday(day)? },
            (_, _, Some((day, nth))) => {
                Self::Nth { weekday: weekday(day)?, nth: nth.parse().ok().filter(|nth| (1..=5).contains(nth))? }
            }
            _ => Self::Weekdays(WEEKDAY.range(item)?),
        })
    }

    fn matches(self, date: Date) -> bool {
        let day = date.day();
        let last = date.days_in_month();
        let today = date.weekday().to_monday_one_offset();
        match self {
            Self::Days(days) => days.contains(day),
            Self::BeforeLastDay(days) => day == last - days,
            Self::LastWorkday => (today < FRIDAY && day == last) || (today == FRIDAY && day + 2 >= last),
            Self::NearestWorkday(target) => {
                let replaces_saturday = (today == FRIDAY && day + 1 == target) || (today, day, target) == (1, 3, 1);
                let replaces_sunday = today == 1 && day == target + 1;
                target <= last && ((today <= FRIDAY && day == target) || replaces_saturday || replaces_sunday)
            }
            Self::Weekdays(weekdays) => weekdays.contains(today) || weekdays.contains(today % 7),
            Self::Last { weekday } => today == weekday && day + 7 > last,
            Self::Nth { weekday, nth } => today == weekday && (day - 1) / 7 + 1 == nth,
        }
    }
}

/// The syntax of one field.
struct Field {
    name: &'static str,
    min: i8,
    max: i8,
    /// The names of the values from 1.
    names: &'static [&'static str],
}

impl Field {
    fn values(&self, text: &str) -> Result<Values, String> {
        let ranges = self.list(text, |item| self.range(item))?;
        Ok(Values(ranges.iter().fold(0, |all, range| all | range.0)))
    }

    fn list<T>(&self, text: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Vec<T>, String> {
        let Self { name, min, max, names } = self;
        let parse = |item: &str| {
            let with_number = |item: String, (name, number): (&&str, u8)| item.replace(name, &number.to_string());
            parse(&names.iter().zip(1..).fold(item.to_ascii_uppercase(), with_number)).ok_or_else(|| {
                format!("invalid {name} {item:?}: expected a value from {min} to {max}, an ascending range, or a step")
            })
        };
        text.split(',').map(parse).collect()
    }

    /// Parses `*`, `5` or `5-10`, with an optional step such as `/2`.
    fn range(&self, item: &str) -> Option<Values> {
        let (range, step) = match item.split_once('/') {
            Some((range, step)) => (range, Some(step.parse::<usize>().ok().filter(|step| *step > 0)?)),
            None => (item, None),
        };
        let is_weekday = self.name == WEEKDAY.name;
        let (first, last) = match range.split_once('-') {
            None if range == "*" => (if is_weekday { 1 } else { self.min }, self.max),
            None => (self.number(range)?, if step.is_some() { self.max } else { self.number(range)? }),
            Some(("7", last)) if is_weekday => (0, self.number(last)?),
            Some((first, last)) => (self.number(first)?, self.number(last)?),
        };
        let values = (first..=last).step_by(step.unwrap_or(1)).fold(0, |all, value| all | (1 << value));
        (first <= last).then_some(Values(values))
    }

    fn number(&self, text: &str) -> Option<i8> {
        text.parse().ok().filter(|number| (self.min..=self.max).contains(number))
    }
}
