//! The relay for tonic. `../../libraries.py` describes its arguments, input, and output.

#![expect(clippy::disallowed_methods, reason = "this program is never simulated")]

use std::error::Error;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use tokio_stream::StreamExt;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use tonic::{Request, Status};

type Failure = Box<dyn Error + Send + Sync>;

/// Passes encoded messages on unchanged.
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

fn endpoint(address: &str, ca: Option<&str>) -> Result<Endpoint, Failure> {
    let Some(ca) = ca else {
        return Ok(Endpoint::from_shared(format!("http://{address}"))?);
    };
    let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(std::fs::read(ca)?));
    Ok(Endpoint::from_shared(format!("https://{address}"))?.tls_config(tls)?)
}

async fn put(mut client: Grpc<Channel>, request: Vec<u8>) -> Result<(), Failure> {
    let mut request = Request::new(request);
    request.set_timeout(Duration::from_secs(5));

    client.ready().await?;
    let response = client.unary(request, "/etcdserverpb.KV/Put".parse()?, RawCodec).await?;
    println!("put ok {}", hex::encode(response.into_inner()));
    Ok(())
}

async fn watch(mut client: Grpc<Channel>, request: Vec<u8>) -> Result<(), Failure> {
    let requests = Request::new(tokio_stream::once(request).chain(tokio_stream::pending()));
    let path = "/etcdserverpb.Watch/Watch".parse()?;

    client.ready().await?;
    let mut responses = client.streaming(requests, path, RawCodec).await?.into_inner();
    while let Some(response) = responses.message().await? {
        println!("watch ok {}", hex::encode(response));
    }
    Err("the stream has ended".into())
}

async fn relay(client: Grpc<Channel>, call: String, request: Vec<u8>) {
    let result = match call.as_str() {
        "put" => put(client, request).await,
        _ => watch(client, request).await,
    };
    if let Err(error) = result {
        println!("{call} error {error:?}");
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let addresses = std::env::args().nth(1).ok_or("the endpoints are missing")?;
    let ca = std::env::args().nth(2);
    let mut endpoints = Vec::new();
    for address in addresses.split(',') {
        endpoints.push(endpoint(address, ca.as_deref())?);
    }

    // The balancer counts an unreachable endpoint as ready, so some calls fail while it is down.
    let client = Grpc::new(Channel::balance_list(endpoints.into_iter()));

    // This thread may block, because the calls run on the runtime's workers.
    for line in std::io::stdin().lines() {
        let line = line?;
        let (call, request) = line.split_once(' ').ok_or("a line has no request")?;
        tokio::spawn(relay(client.clone(), call.to_owned(), hex::decode(request)?));
    }
    Ok(())
}
