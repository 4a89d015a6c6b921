// The relay for grpc-js. ../libraries.py describes its arguments, input, and output.
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { Client, credentials } from "@grpc/grpc-js";

const [endpoints, ca] = process.argv.slice(2);
const target = endpoints.includes(",") ? `ipv4:${endpoints}` : endpoints;
const client = new Client(target, ca ? credentials.createSsl(readFileSync(ca)) : credentials.createInsecure());

/** @param {string} hex */
const fromHex = (hex) => Buffer.from(hex, "hex");

/** @param {Buffer} bytes */
const toHex = (bytes) => bytes.toString("hex");

/** @param {string} request */
function put(request) {
  const options = { deadline: Date.now() + 5000 };
  client.makeUnaryRequest("/etcdserverpb.KV/Put", fromHex, toHex, request, options, (error, response) => {
    console.log(error ? `put error ${JSON.stringify(error.message)}` : `put ok ${response}`);
  });
}

/** @param {string} request */
async function watch(request) {
  const stream = client.makeBidiStreamRequest("/etcdserverpb.Watch/Watch", fromHex, toHex);
  stream.write(request);
  try {
    for await (const response of stream) console.log(`watch ok ${response}`);
    console.log("watch error the stream has ended");
  } catch (error) {
    console.log(`watch error ${JSON.stringify(String(error))}`);
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  const [call, request] = line.split(" ");
  if (call === "put") put(request);
  else watch(request);
}
