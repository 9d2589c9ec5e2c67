//! A receiver of OpenTelemetry traces.

use std::sync::{Arc, Mutex};

use axum::{Router, body::Bytes, routing::post};
pub use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, Span, span::SpanKind, status::StatusCode};
use opentelemetry_proto::tonic::{
    collector::trace::v1::{
        ExportTraceServiceRequest, ExportTraceServiceResponse,
        trace_service_server::{TraceService, TraceServiceServer},
    },
    common::v1::any_value::Value,
};
use prost::Message;
use tokio::net::TcpListener;
use tonic::{
    Request, Response, Status,
    transport::{Server, server::TcpIncoming},
};

/// Keeps the spans that it receives. It serves until its runtime stops.
#[derive(Clone, Debug, Default)]
pub struct Collector(Arc<Mutex<Vec<ResourceSpans>>>);

impl Collector {
    /// Serves OTLP over gRPC on a free port, and returns the endpoint.
    pub fn serve_grpc(&self, server: Server, scheme: &str) -> String {
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let endpoint = format!("{scheme}://{}", incoming.local_addr().unwrap());
        self.serve_grpc_on(server, incoming);
        endpoint
    }

    /// Serves OTLP over gRPC on a port that is already open.
    pub fn serve_grpc_on(&self, mut server: Server, incoming: TcpIncoming) {
        tokio::spawn(server.add_service(TraceServiceServer::new(self.clone())).serve_with_incoming(incoming));
    }

    /// Serves OTLP over HTTP on a free port, and returns the endpoint.
    pub async fn serve_http(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let collector = self.clone();
        let export = async move |body: Bytes| collector.add(ExportTraceServiceRequest::decode(body).unwrap());
        let router: Router = Router::new().route("/v1/traces", post(export));
        tokio::spawn(axum::serve(listener, router).into_future());
        endpoint
    }

    /// The batches of spans that have arrived, in order.
    pub fn batches(&self) -> Vec<ResourceSpans> {
        self.0.lock().unwrap().clone()
    }

    /// Everything that has arrived, in its wire format.
    pub fn bytes(&self) -> Vec<u8> {
        ExportTraceServiceRequest { resource_spans: self.batches() }.encode_to_vec()
    }

    fn add(&self, request: ExportTraceServiceRequest) {
        self.0.lock().unwrap().extend(request.resource_spans);
    }
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.add(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// Returns a string attribute of the resource that exported `batch`.
pub fn attribute<'a>(batch: &'a ResourceSpans, key: &str) -> Option<&'a str> {
    let pair = batch.resource.as_ref()?.attributes.iter().find(|pair| pair.key == key)?;
    match pair.value.as_ref()?.value.as_ref()? {
        Value::StringValue(value) => Some(value),
        _ => None,
    }
}
