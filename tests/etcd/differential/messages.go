package main

import (
	"github.com/golang/protobuf/proto"
	"go.etcd.io/etcd/auth/authpb"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
)

// userRequest serves for UserAdd.
type userRequest struct {
	Name           string                 `protobuf:"bytes,1,opt,name=name,proto3"`
	Password       string                 `protobuf:"bytes,2,opt,name=password,proto3"`
	Options        *authpb.UserAddOptions `protobuf:"bytes,3,opt,name=options,proto3"`
	HashedPassword string                 `protobuf:"bytes,4,opt,name=hashedPassword,proto3"`
}

// passwordRequest serves for UserChangePassword.
type passwordRequest struct {
	Name           string `protobuf:"bytes,1,opt,name=name,proto3"`
	Password       string `protobuf:"bytes,2,opt,name=password,proto3"`
	HashedPassword string `protobuf:"bytes,3,opt,name=hashedPassword,proto3"`
}

type authStatusResponse struct {
	Header       *pb.ResponseHeader `protobuf:"bytes,1,opt,name=header,proto3"`
	Enabled      bool               `protobuf:"varint,2,opt,name=enabled,proto3"`
	AuthRevision uint64             `protobuf:"varint,3,opt,name=authRevision,proto3"`
}

func (m *userRequest) Reset()         { *m = userRequest{} }
func (m *userRequest) String() string { return proto.CompactTextString(m) }
func (*userRequest) ProtoMessage()    {}

func (m *passwordRequest) Reset()         { *m = passwordRequest{} }
func (m *passwordRequest) String() string { return proto.CompactTextString(m) }
func (*passwordRequest) ProtoMessage()    {}

func (m *authStatusResponse) Reset()         { *m = authStatusResponse{} }
func (m *authStatusResponse) String() string { return proto.CompactTextString(m) }
func (*authStatusResponse) ProtoMessage()    {}
