//! A client of gRPC that writes its frames itself, because no library sends the `:authority` of
//! Go's client 3.5.0. It has one stream, which carries 64 KiB of requests and 1 GiB of responses.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::support::started::DEADLINE;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

pub struct Stream {
    socket: TcpStream,
    received: Vec<u8>,
    is_compressed: bool,
}

impl Stream {
    pub fn open(url: &str, path: &str, encoding: &str) -> Self {
        let address = url.trim_start_matches("http://");
        let mut socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        socket.set_nodelay(true).unwrap();
        socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
        let mut stream =
            Self { socket, received: Vec::new(), is_compressed: encoding != "identity" };
        // The windows of the stream (setting 4) and of the connection.
        stream.write(SETTINGS, 0, &[0, 4, 0x40, 0, 0, 0]);
        stream.write(WINDOW_UPDATE, 0, &[0x40, 0, 0, 0]);
        // POST and http, then texts after the indexes of their names.
        let mut block = vec![0x83, 0x86];
        for (start, text) in [
            (&b"\x44"[..], path),
            (b"\x41", &format!("#initially=[{address}]")),
            (b"\x5f", "application/grpc"),
            (b"\x40\x0dgrpc-encoding", encoding),
        ] {
            block.extend([start, &[text.len() as u8], text.as_bytes()].concat());
        }
        stream.write(HEADERS, END_HEADERS, &block);
        stream
    }

    fn write(&mut self, kind: u8, flags: u8, content: &[u8]) {
        let length = (content.len() as u32).to_be_bytes();
        let rest = [kind, flags, 0, 0, 0, u8::from(matches!(kind, DATA | HEADERS))];
        self.socket.write_all(&[&length[1..], &rest, content].concat()).unwrap();
    }

    pub fn send(&mut self, message: &[u8]) {
        let length = (message.len() as u32).to_be_bytes();
        self.write(DATA, 0, &[&[u8::from(self.is_compressed)][..], &length, message].concat());
    }

    /// Sends the only request, and returns the first response.
    pub fn ask(mut self, message: &[u8]) -> Vec<u8> {
        self.send(message);
        self.write(DATA, END_STREAM, &[]);
        self.receive()
    }

    /// Sends the only request, and reads no more than the beginning of the response.
    pub fn ask_and_stall(mut self, message: &[u8]) -> Self {
        self.send(message);
        self.write(DATA, END_STREAM, &[]);
        while self.received.is_empty() {
            self.read_frame();
        }
        self
    }

    pub fn receive(&mut self) -> Vec<u8> {
        loop {
            if let [_, a, b, c, d, ..] = self.received[..] {
                let end = 5 + u32::from_be_bytes([a, b, c, d]) as usize;
                if end <= self.received.len() {
                    return self.received.drain(..end).skip(5).collect();
                }
            }
            self.read_frame();
        }
    }

    fn read_frame(&mut self) {
        let mut head = [0; 9];
        self.socket.read_exact(&mut head).expect("the server answers");
        let [a, b, c, kind, flags, ..] = head;
        let mut content = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.socket.read_exact(&mut content).unwrap();
        match (kind, flags & END_STREAM) {
            (DATA, _) => self.received.extend(content),
            (RESET, _) | (HEADERS, END_STREAM) => panic!("the stream has ended: {content:x?}"),
            _ => {}
        }
    }
}
