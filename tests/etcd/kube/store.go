package main

import (
	"context"
	"fmt"
	"log"
	"sync"
	"sync/atomic"
	"time"

	"../../../tools/rig"
	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/etcdserver/api/v3rpc/rpctypes"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
)

// A maximum is the highest revision that any worker has reported.
type maximum struct{ atomic.Int64 }

func (m *maximum) raise(revision int64) {
	for old := m.Load(); old < revision && !m.CompareAndSwap(old, revision); old = m.Load() {
	}
}

// A cluster is what all workers know about the servers.
type cluster struct {
	history
	endpoints []string
	// The revision of the newest answer. A call that begins later must not have an older one, so the calls are linearizable.
	answered maximum
	// The servers have compacted at least to compactionDone, and at most to compactionSent.
	compactionSent, compactionDone maximum
	compacting                     sync.Mutex
}

// A store makes the calls of kube-apiserver's storage layer, and records a check for each answer.
type store struct {
	*cluster
	client *clientv3.Client
}

func (c *cluster) connect(endpoints ...string) store {
	return store{c, rig.Connect(endpoints, "", rig.KubeKeepAlive)}
}

func must(call string, err error) {
	if err != nil {
		log.Fatalf("FAILED: %s: %v", call, err)
	}
}

func require(holds bool, format string, arguments ...any) {
	if !holds {
		log.Fatalf("FAILED: "+format, arguments...)
	}
}

// A query is a Range. An empty end means one key, and revision 0 means the newest one.
type query struct {
	key, end        string
	revision, limit int64
	countOnly       bool
}

func (q query) op() clientv3.Op {
	options := []clientv3.OpOption{clientv3.WithRange(q.end), clientv3.WithRev(q.revision), clientv3.WithLimit(q.limit)}
	if q.countOnly {
		options = append(options, clientv3.WithCountOnly())
	}
	return clientv3.OpGet(q.key, options...)
}

// compare checks the answer to q. now is the revision in the header.
func (q query) compare(m *model, answer *pb.RangeResponse, now int64) error {
	if q.revision == 0 {
		q.revision = now
	}
	if q.end == "" {
		q.end = q.key + "\x00"
	}
	expected := m.between(q.key, q.end, q.revision)
	count, more := int64(len(expected)), false
	if q.countOnly {
		expected = nil
	} else if more = q.limit > 0 && count > q.limit; more {
		expected = expected[:q.limit]
	}
	if answer.Count != count || answer.More != more || len(answer.Kvs) != len(expected) {
		return fmt.Errorf("%#v: %d keys, count %d, more %t; expected %d, %d, %t", q, len(answer.Kvs), answer.Count, answer.More, len(expected), count, more)
	}
	for i, kv := range answer.Kvs {
		if objectOf(kv) != expected[i] {
			return fmt.Errorf("%#v: %v; expected %v", q, objectOf(kv), expected[i])
		}
	}
	return nil
}

// read returns nil if the revision is compacted.
func (s store) read(kind string, q query) *pb.RangeResponse {
	oldest, compacted := s.answered.Load(), s.compactionDone.Load()
	response, err := s.client.Do(context.Background(), q.op())
	if err == rpctypes.ErrCompacted && q.revision != 0 && q.revision < s.compactionSent.Load() {
		s.note("compacted read", 1)
		return nil
	}
	must(fmt.Sprintf("%s %#v", kind, q), err)
	answer := (*pb.RangeResponse)(response.Get())
	require(q.revision == 0 || q.revision >= compacted, "%s: revision %d was read after the compaction to %d", kind, q.revision, compacted)
	s.checkHeader(kind, answer.Header, oldest)
	s.addCheck(kind, func(m *model) error { return q.compare(m, answer, answer.Header.Revision) })
	return answer
}

func (s store) checkHeader(kind string, header *pb.ResponseHeader, oldest int64) {
	require(header.Revision >= oldest, "%s: the answer has revision %d; expected at least %d", kind, header.Revision, oldest)
	s.answered.raise(header.Revision)
}

func first(answer *pb.RangeResponse) object {
	if len(answer.Kvs) == 0 {
		return object{}
	}
	return objectOf(answer.Kvs[0])
}

func (s store) get(key string) (_ object, revision int64) {
	answer := s.read("get", query{key: key, limit: 1})
	return first(answer), answer.Header.Revision
}

func (s store) countObjects(prefix string) int64 {
	return s.read("count", query{key: prefix, end: clientv3.GetPrefixRangeEnd(prefix), countOnly: true}).Count
}

// list reads all pages at the revision of the first one. It returns this revision, or 0 if a compaction has ended the list.
func (s store) list(prefix string, limit int64, pause time.Duration) int64 {
	q, kind := query{key: prefix, end: clientv3.GetPrefixRangeEnd(prefix), limit: limit}, "list"
	for {
		page := s.read(kind, q)
		if page == nil {
			return 0
		}
		if q.revision == 0 {
			q.revision = page.Header.Revision
		}
		if len(page.Kvs) == 0 || page.Count <= int64(len(page.Kvs)) {
			return q.revision
		}
		q.key, kind = string(page.Kvs[len(page.Kvs)-1].Key)+"\x00", "later page"
		time.Sleep(pause)
	}
}

// An outcome is the answer to a transaction.
type outcome struct {
	succeeded bool
	revision  int64
	current   object // what the else branch has read
}

// writeIf makes the write if the field of its key has the expected value. Otherwise, it gets the key.
func (s store) writeIf(kind string, w write, field pb.Compare_CompareTarget, expected int64) (outcome, error) {
	condition, fieldOf := clientv3.ModRevision(w.key), func(o object) int64 { return o.mod }
	if field == pb.Compare_VERSION {
		condition, fieldOf = clientv3.Version(w.key), func(o object) int64 { return o.version }
	}
	then, otherwise := clientv3.OpPut(w.key, w.value, clientv3.WithLease(clientv3.LeaseID(w.lease))), query{key: w.key}
	if w.isDelete {
		then = clientv3.OpDelete(w.key)
	}
	oldest := s.answered.Load()
	answer, err := s.client.Txn(context.Background()).If(clientv3.Compare(condition, "=", expected)).Then(then).Else(otherwise.op()).Commit()
	if err != nil {
		return outcome{}, err
	}
	require(len(answer.Responses) == 1, "%s of %s: the answer has %d results", kind, w.key, len(answer.Responses))
	result, found := outcome{succeeded: answer.Succeeded, revision: answer.Header.Revision}, answer.Responses[0].GetResponseRange()
	require(answer.Succeeded == (found == nil), "%s of %s: the result is that of the other branch", kind, w.key)
	comparedAt := result.revision
	if answer.Succeeded {
		require(!w.isDelete || answer.Responses[0].GetResponseDeleteRange().GetDeleted() == 1, "%s of %s: deleted is not 1", kind, w.key)
		w.revision, comparedAt, oldest = result.revision, result.revision-1, oldest+1
		s.addWrite(w)
	} else {
		result.current, kind = first(found), kind+" conflict"
	}
	s.checkHeader(kind, answer.Header, oldest)
	s.addCheck(kind, func(m *model) error {
		if before := m.at(w.key, comparedAt); (fieldOf(before) == expected) != result.succeeded {
			return fmt.Errorf("%s of %s = %d was %t for %v at revision %d", field, w.key, expected, result.succeeded, before, comparedAt)
		}
		if result.succeeded {
			return nil
		}
		return otherwise.compare(m, found, comparedAt)
	})
	return result, nil
}

func (s store) compact(revision int64) {
	// The result of two compactions at one time could not be predicted.
	s.compacting.Lock()
	defer s.compacting.Unlock()
	done := s.compactionDone.Load()
	if revision <= done {
		_, err := s.client.Compact(context.Background(), revision)
		require(err == rpctypes.ErrCompacted, "a compaction to %d after the one to %d returned %v", revision, done, err)
		s.note("repeated compaction", 1)
		return
	}
	s.compactionSent.raise(revision)
	_, err := s.client.Compact(context.Background(), revision)
	must("compaction", err)
	s.compactionDone.raise(revision)
	s.note("compaction", 1)
}
