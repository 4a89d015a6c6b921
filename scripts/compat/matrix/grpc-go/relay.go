// The relay for grpc-go. ../libraries.py describes its arguments, input, and output.
//
// It uses only functions that Debian 12's grpc-go also has, so that CI can vet it.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
)

// rawCodec passes encoded messages on unchanged.
type rawCodec struct{}

func (rawCodec) Name() string { return "proto" }

func (rawCodec) Marshal(message any) ([]byte, error) { return message.([]byte), nil }

func (rawCodec) Unmarshal(data []byte, message any) error {
	*message.(*[]byte) = append([]byte(nil), data...)
	return nil
}

func connect(endpoints string, security grpc.DialOption) (*grpc.ClientConn, error) {
	codec := grpc.WithDefaultCallOptions(grpc.ForceCodec(rawCodec{}))
	if !strings.Contains(endpoints, ",") {
		return grpc.Dial("dns:///"+endpoints, security, codec)
	}

	// The library has no syntax for a list. Like etcd's client, use a resolver and round_robin.
	var addresses []resolver.Address
	for _, endpoint := range strings.Split(endpoints, ",") {
		addresses = append(addresses, resolver.Address{Addr: endpoint, ServerName: endpoint})
	}
	list := manual.NewBuilderWithScheme("list")
	list.InitialState(resolver.State{Addresses: addresses})
	policy := grpc.WithDefaultServiceConfig(`{"loadBalancingPolicy": "round_robin"}`)
	return grpc.Dial("list:///"+addresses[0].Addr, security, codec, grpc.WithResolvers(list), policy)
}

func put(channel *grpc.ClientConn, request []byte) error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()

	var response []byte
	if err := channel.Invoke(ctx, "/etcdserverpb.KV/Put", request, &response); err != nil {
		return err
	}
	fmt.Printf("put ok %x\n", response)
	return nil
}

func watch(channel *grpc.ClientConn, request []byte) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	kind := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	stream, err := channel.NewStream(ctx, kind, "/etcdserverpb.Watch/Watch")
	if err != nil {
		return err
	}
	if err := stream.SendMsg(request); err != nil {
		return err
	}

	for {
		var response []byte
		if err := stream.RecvMsg(&response); err != nil {
			return err
		}
		fmt.Printf("watch ok %x\n", response)
	}
}

func main() {
	security := grpc.WithInsecure()
	if len(os.Args) > 2 {
		tls, err := credentials.NewClientTLSFromFile(os.Args[2], "")
		if err != nil {
			log.Fatal(err)
		}
		security = grpc.WithTransportCredentials(tls)
	}
	channel, err := connect(os.Args[1], security)
	if err != nil {
		log.Fatal(err)
	}

	calls := map[string]func(*grpc.ClientConn, []byte) error{"put": put, "watch": watch}
	for {
		var call string
		var request []byte
		if _, err := fmt.Scanf("%s %x\n", &call, &request); err == io.EOF {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		go func() {
			if err := calls[call](channel, request); err != nil {
				fmt.Printf("%s error %q\n", call, err)
			}
		}()
	}
}
