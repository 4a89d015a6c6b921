package main

import (
	"bytes"

	"github.com/golang/protobuf/proto"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
)

func bothBranches(txn *pb.TxnRequest) []*pb.RequestOp {
	return append(append([]*pb.RequestOp{}, txn.Success...), txn.Failure...)
}

func operation(op *pb.RequestOp) proto.Message {
	switch request := op.Request.(type) {
	case *pb.RequestOp_RequestRange:
		return request.RequestRange
	case *pb.RequestOp_RequestPut:
		return request.RequestPut
	case *pb.RequestOp_RequestDeleteRange:
		return request.RequestDeleteRange
	case *pb.RequestOp_RequestTxn:
		return request.RequestTxn
	}
	return nil
}

func resultOf(op *pb.ResponseOp) proto.Message {
	switch response := op.Response.(type) {
	case *pb.ResponseOp_ResponseRange:
		return response.ResponseRange
	case *pb.ResponseOp_ResponsePut:
		return response.ResponsePut
	case *pb.ResponseOp_ResponseDeleteRange:
		return response.ResponseDeleteRange
	case *pb.ResponseOp_ResponseTxn:
		return response.ResponseTxn
	}
	return nil
}

// visit calls `do` with the request, and with all compares and operations in it.
func visit(request proto.Message, do func(proto.Message)) {
	do(request)
	if txn, is := request.(*pb.TxnRequest); is {
		for _, compare := range txn.Compare {
			do(compare)
		}
		for _, op := range bothBranches(txn) {
			visit(operation(op), do)
		}
	}
}

func anyKey(request proto.Message, holds func(key, end []byte) bool) (found bool) {
	visit(request, func(part proto.Message) {
		var end []byte
		if ranged, is := part.(interface{ GetRangeEnd() []byte }); is {
			end = ranged.GetRangeEnd()
		}
		if keyed, is := part.(interface{ GetKey() []byte }); is && holds(keyed.GetKey(), end) {
			found = true
		}
	})
	return found
}

// changes is true if the request is a put or delete that includes the key.
func changes(request proto.Message, key []byte) bool {
	switch request := request.(type) {
	case *pb.PutRequest:
		return bytes.Equal(request.Key, key)
	case *pb.DeleteRangeRequest:
		if len(request.RangeEnd) == 0 {
			return bytes.Equal(request.Key, key)
		}
		return bytes.Compare(request.Key, key) <= 0 && (string(request.RangeEnd) == "\x00" || bytes.Compare(key, request.RangeEnd) < 0)
	}
	return false
}

// changesKeyTwice is true if one operation of a list can put a key that another one can change.
func changesKeyTwice(ops []*pb.RequestOp) (found bool) {
	for i, op := range ops {
		if txn := op.GetRequestTxn(); txn != nil && (changesKeyTwice(txn.Success) || changesKeyTwice(txn.Failure)) {
			return true
		}
		visit(operation(op), func(part proto.Message) {
			put, isPut := part.(*pb.PutRequest)
			for j := 0; isPut && j < len(ops); j++ {
				visit(operation(ops[j]), func(other proto.Message) { found = found || j != i && changes(other, put.Key) })
			}
		})
	}
	return found
}

// hasTooManyOps is true if a list exceeds the limit. A nested list has what its parent leaves.
func hasTooManyOps(txn *pb.TxnRequest, limit int) bool {
	longest := 0
	for _, count := range []int{len(txn.Compare), len(txn.Success), len(txn.Failure)} {
		if count > longest {
			longest = count
		}
	}
	for _, op := range bothBranches(txn) {
		if nested := op.GetRequestTxn(); nested != nil && hasTooManyOps(nested, limit-longest) {
			return true
		}
	}
	return longest > limit
}
