package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"reflect"
	"time"

	"github.com/golang/protobuf/jsonpb"
	"github.com/golang/protobuf/proto"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// A call is a request with its gRPC method, its JSON path, and an empty response of the right type.
type call struct {
	method, path      string
	request, response proto.Message
}

// An answer is a response or a refusal.
type answer struct {
	response   proto.Message
	code       codes.Code
	message    string
	httpStatus int
}

func refusal(err error) answer {
	return answer{code: status.Code(err), message: status.Convert(err).Message()}
}

func (a answer) ok() bool { return a.response != nil }

func (a answer) String() string {
	if a.ok() {
		return proto.CompactTextString(a.response)
	}
	return fmt.Sprintf("%v %q (HTTP status %d)", a.code, a.message, a.httpStatus)
}

func (a answer) equals(b answer) bool {
	if !a.ok() || !b.ok() {
		return a == b
	}
	return bytes.Equal(encode(a.response), encode(b.response))
}

func encode(message proto.Message) []byte {
	encoded, err := proto.Marshal(message)
	check(err)
	return encoded
}

func encodeJSON(message proto.Message) []byte {
	var encoded bytes.Buffer
	check((&jsonpb.Marshaler{OrigName: true}).Marshal(&encoded, message))
	return encoded.Bytes()
}

func emptyLike(message proto.Message) proto.Message {
	return reflect.New(reflect.TypeOf(message).Elem()).Interface().(proto.Message)
}

func (n *node) connect() {
	pause := backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1, MaxDelay: time.Second}
	dial := func(ctx context.Context, address string) (net.Conn, error) { // It ignores proxies.
		return (&net.Dialer{}).DialContext(ctx, "tcp", address)
	}
	connection, err := grpc.Dial(n.ClientAddr, grpc.WithInsecure(), grpc.WithContextDialer(dial),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: pause, MinConnectTimeout: patience}),
		grpc.WithInitialWindowSize(1<<24), grpc.WithInitialConnWindowSize(1<<24),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30)))
	check(err)
	n.grpc, n.http = connection, &http.Client{Transport: &http.Transport{}, Timeout: patience}
}

func withToken(token string) context.Context {
	if token == "" {
		return context.Background()
	}
	return metadata.AppendToOutgoingContext(context.Background(), "token", token)
}

// callGRPC also serves for LeaseKeepAlive, as a stream of one request and one response.
func (n *node) callGRPC(c call, token string) answer {
	ctx, cancel := context.WithTimeout(withToken(token), patience)
	defer cancel()
	response := emptyLike(c.response)
	if err := n.grpc.Invoke(ctx, "/etcdserverpb."+c.method, c.request, response); err != nil {
		return refusal(err)
	}
	return answer{response: response}
}

// callJSON returns the first answer. If there is a `next`, it gets the answers of a stream until it
// returns false.
func (n *node) callJSON(c call, token string, next func(answer) bool) answer {
	request, err := http.NewRequest("POST", "http://"+n.ClientAddr+"/v3/"+c.path, bytes.NewReader(encodeJSON(c.request)))
	check(err)
	if token != "" {
		request.Header.Set("Authorization", token)
	}
	reply, err := n.http.Do(request)
	if err != nil {
		return refusal(err)
	}
	defer reply.Body.Close()
	for decoder := json.NewDecoder(reply.Body); ; {
		var body json.RawMessage
		if err := decoder.Decode(&body); err != nil {
			return refusal(err)
		}
		a := decodeJSON(body, reply.StatusCode, c.response)
		if next == nil {
			io.Copy(io.Discard, reply.Body) // The connection can then be reused.
			return a
		}
		if !next(a) || !a.ok() {
			return a
		}
	}
}

// decodeJSON accepts only the gateway's spelling of a response: its names, its numbers as strings,
// and no fields with default values.
func decodeJSON(body []byte, httpStatus int, like proto.Message) answer {
	var envelope struct {
		Result  json.RawMessage
		Code    codes.Code
		Message string
		Error   json.RawMessage
	}
	if err := json.Unmarshal(body, &envelope); err != nil {
		return refusal(err)
	}
	if envelope.Error != nil || httpStatus != http.StatusOK {
		// The field `error` depends on the gateway with which etcd was built. In a stream, it is an
		// object with the message. Otherwise, it repeats the message or is absent.
		json.Unmarshal(envelope.Error, &envelope)
		return answer{code: envelope.Code, message: envelope.Message, httpStatus: httpStatus}
	}
	if envelope.Result != nil {
		body = envelope.Result
	}
	response := emptyLike(like)
	if err := jsonpb.Unmarshal(bytes.NewReader(body), response); err != nil {
		return refusal(err)
	}
	var received, canonical any
	check(json.Unmarshal(body, &received))
	check(json.Unmarshal(encodeJSON(response), &canonical))
	if !reflect.DeepEqual(received, canonical) {
		return refusal(fmt.Errorf("unusual JSON: %s", body))
	}
	return answer{response: response}
}
