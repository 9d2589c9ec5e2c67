//! Decodes a DNS query, checks whether the server may answer it, and encodes a response that fits the transport.

use std::{collections::HashSet, net::IpAddr};

use hickory_proto::{
    ProtoError,
    op::{Edns, Header, Message, MessageType, Metadata, OpCode, ResponseCode, emit_message_parts},
    rr::{DNSClass, RData, Record, RecordType},
    serialize::binary::{BinDecodable, BinEncodable, BinEncoder},
};
use ipnet::IpNet;
use opentelemetry::{
    KeyValue,
    metrics::{Counter, Meter},
};

use super::zone::Zone;

/// The largest UDP response that is not fragmented on common networks.
const UDP_BYTES_MAX: u16 = 1232;
/// HAProxy does not retry over TCP, and accepts this much.
const LOOPBACK_UDP_BYTES_MAX: u16 = 8192;
/// The size of an A record whose name is compressed.
const RECORD_BYTES_MIN: usize = 16;

#[derive(Clone, Copy)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

pub(super) struct Server {
    zone: Zone,
    allow: Vec<IpNet>,
    responses: Counter<u64>,
}

impl Server {
    pub(super) fn new(zone: Zone, allow: Vec<IpNet>, meter: &Meter) -> Self {
        let responses = meter.u64_counter("quorate_dns_responses").with_description("DNS responses, by response code");
        Self { zone, allow, responses: responses.build() }
    }

    pub(super) fn allows(&self, source: IpAddr) -> bool {
        is_allowed(source, &self.allow)
    }

    /// Returns `None` for a packet that is not a query. Answering a response could start a loop between two servers.
    pub(super) async fn respond(&self, packet: &[u8], source: IpAddr, transport: Transport) -> Option<Vec<u8>> {
        let header = Header::from_bytes(packet).ok().filter(|header| header.message_type == MessageType::Query)?;
        let mut response = Message::response(header.id, header.op_code);
        response.metadata = Metadata::response_from_request(&header);
        let mut bytes_max = 512;
        let code = match Message::from_vec(packet) {
            Ok(query) => {
                bytes_max = match transport {
                    Transport::Tcp => u16::MAX,
                    Transport::Udp if source.to_canonical().is_loopback() => {
                        query.max_payload().min(LOOPBACK_UDP_BYTES_MAX)
                    }
                    Transport::Udp => query.max_payload().min(UDP_BYTES_MAX),
                };
                self.answer(query, source, usize::from(bytes_max) / RECORD_BYTES_MIN, &mut response).await
            }
            Err(_) => ResponseCode::FormErr,
        };
        response.metadata.response_code = code;
        self.responses.add(1, &[KeyValue::new("code", code_name(code))]);
        match transport {
            Transport::Udp if self.zone.is_consul() => encode_sample(response, bytes_max),
            _ => encode(&response, bytes_max).map(|(bytes, _)| bytes),
        }
    }

    async fn answer(&self, query: Message, source: IpAddr, records_max: usize, response: &mut Message) -> ResponseCode {
        if query.edns.is_some() {
            response.edns.insert(Edns::new()).set_max_payload(UDP_BYTES_MAX);
        }
        let version = query.version();
        let op_code = query.op_code;
        let Ok([question]) = <[_; 1]>::try_from(query.queries) else { return ResponseCode::FormErr };
        response.add_query(question.clone());
        if !self.allows(source) {
            ResponseCode::Refused
        } else if op_code != OpCode::Query {
            ResponseCode::NotImp
        } else if version > 0 {
            ResponseCode::BADVERS
        } else if !matches!(question.query_class, DNSClass::IN | DNSClass::ANY)
            || matches!(question.query_type, RecordType::AXFR | RecordType::IXFR)
        {
            ResponseCode::Refused
        } else {
            self.zone.answer(&question, source, records_max, response).await
        }
    }
}

fn is_allowed(source: IpAddr, allow: &[IpNet]) -> bool {
    let source = source.to_canonical();
    source.is_loopback() || allow.iter().any(|network| network.contains(&source))
}

/// Drops answers together with the addresses of their targets, and does not set the TC flag. Consul's clients expect this.
fn encode_sample(mut response: Message, bytes_max: u16) -> Option<Vec<u8>> {
    loop {
        let (bytes, is_complete) = encode(&response, bytes_max)?;
        let count = response.answers.len();
        if is_complete || count <= 1 {
            return Some(bytes);
        }
        // Steps of an eighth limit the number of attempts.
        response.answers.truncate(count - count.div_ceil(8));
        let targets = response.answers.iter().filter_map(|answer| match &answer.data {
            RData::SRV(srv) => Some(&srv.target),
            _ => None,
        });
        let targets: HashSet<_> = targets.collect();
        response.additionals.retain(|address| targets.contains(&address.name));
    }
}

/// Drops additional records first, and then answers. Only missing answers set the TC flag (RFC 2181, section 9).
/// Also returns whether all records fit.
fn encode(response: &Message, bytes_max: u16) -> Option<(Vec<u8>, bool)> {
    let mut bytes = Vec::with_capacity(512);
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(bytes_max);
    let answers: Vec<_> = response.answers.iter().map(AnswerRecord).collect();
    let queries = &mut response.queries.iter();
    let authorities = &mut response.authorities.iter();
    let additionals = &mut response.additionals.iter();
    let edns = response.edns.as_ref();
    let mut header =
        emit_message_parts(response, queries, &mut answers.iter(), authorities, additionals, edns, None, &mut encoder)
            .ok()?;
    encoder.trim();
    let is_complete = !header.truncation;
    if header.truncation && usize::from(header.counts.answers) == response.answers.len() {
        header.metadata.truncation = false;
        bytes.splice(..12, header.to_bytes().ok()?);
    }
    Some((bytes, is_complete))
}

/// A record whose name is that of the question. The encoder compresses only the first 120 names of a message, which would
/// leave no space for 1,000 SRV records.
struct AnswerRecord<'a>(&'a Record);

impl BinEncodable for AnswerRecord<'_> {
    fn emit(&self, encoder: &mut BinEncoder<'_>) -> Result<(), ProtoError> {
        // A pointer to the first byte after the header.
        encoder.emit_u16(0xc00c)?;
        self.0.record_type().emit(encoder)?;
        self.0.dns_class.emit(encoder)?;
        encoder.emit_u32(self.0.ttl)?;
        let length = encoder.place::<u16>()?;
        self.0.data.emit(encoder)?;
        let bytes = encoder.len_since_place(&length) as u16;
        length.replace(encoder, bytes)
    }
}

fn code_name(code: ResponseCode) -> &'static str {
    match code {
        ResponseCode::NoError => "NOERROR",
        ResponseCode::NXDomain => "NXDOMAIN",
        ResponseCode::ServFail => "SERVFAIL",
        ResponseCode::Refused => "REFUSED",
        ResponseCode::NotImp => "NOTIMP",
        ResponseCode::BADVERS => "BADVERS",
        _ => "FORMERR",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_and_the_listed_networks_are_allowed() {
        let allow = ["10.4.0.0/16".parse().unwrap()];
        for (source, expected) in [
            ("127.0.0.9", true),
            ("::1", true),
            ("10.4.2.1", true),
            ("::ffff:10.4.2.1", true),
            ("10.5.0.1", false),
            ("fd00::1", false),
        ] {
            assert_eq!(is_allowed(source.parse().unwrap(), &allow), expected, "{source}");
        }
    }
}
