package main

import (
	"context"
	"fmt"
	"reflect"
	"time"

	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
)

// A watchStream is one gRPC stream with any number of watches.
type watchStream struct {
	stream    pb.Watch_WatchClient
	close     context.CancelFunc
	responses chan answer
	log       watchLog
}

// A watchLog has the responses of each watch id as lines. It omits what depends on timing: progress
// notifications, the order between watches, and the grouping of revisions into responses.
type watchLog struct {
	lines     map[int64][]string
	completed map[int64]int64 // the last revision that each watch has received completely
	live      map[int64]bool
	creations int     // responses to create requests
	newest    int64   // the id in the latest of these
	progress  int64   // the revision of the latest answer to a progress request
	compacted []int64 // watches that the server has canceled, and the client has not
}

// A watchPair is the same stream on both sides.
type watchPair struct {
	reference, subject *watchStream
	via                route
	requests           []string
}

func newWatchLog() watchLog {
	return watchLog{lines: map[int64][]string{}, completed: map[int64]int64{}, live: map[int64]bool{}}
}

func (l *watchLog) add(response *pb.WatchResponse) {
	id, events := response.WatchId, response.Events
	normalize(nil, response)
	switch {
	case len(events) > 0:
		if events[0].Kv.ModRevision == l.completed[id] {
			l.lines[id] = append(l.lines[id], "a revision continues without `fragment`")
		}
		if !response.Fragment {
			l.completed[id] = events[len(events)-1].Kv.ModRevision
		}
		for _, event := range events {
			l.lines[id] = append(l.lines[id], event.String())
		}
		return
	case response.Created:
		l.creations, l.newest = l.creations+1, id
		if !response.Canceled {
			l.live[id], l.completed[id] = true, 0
		}
	case response.CompactRevision != 0:
		l.compacted = append(l.compacted, id)
		delete(l.live, id)
	case response.Canceled:
		delete(l.live, id)
	default:
		if id == -1 {
			l.progress = response.Header.Revision
		}
		return
	}
	l.lines[id] = append(l.lines[id], response.String())
}

func openWatchStream(n *node, token string) *watchStream {
	ctx, cancel := context.WithCancel(withToken(token))
	s := &watchStream{close: cancel, responses: make(chan answer, 1024), log: newWatchLog()}
	stream, err := pb.NewWatchClient(n.grpc).Watch(ctx)
	check(err)
	s.stream = stream
	go func() {
		for isOpen := true; isOpen; {
			response, err := stream.Recv()
			a := answer{response: response}
			if isOpen = err == nil; !isOpen {
				a = refusal(err)
			}
			select {
			case s.responses <- a:
			case <-ctx.Done():
				return
			}
		}
	}()
	return s
}

func createRequest(create *pb.WatchCreateRequest) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
}

// receive logs responses until the condition holds. It calls `poll` whenever the stream is idle.
func (r *round) receive(s *watchStream, holds func() bool, poll func()) {
	for start := time.Now(); !holds(); {
		a := answer{message: "no response"}
		select {
		case a = <-s.responses:
		case <-time.After(10 * time.Millisecond):
			if poll(); time.Since(start) < patience {
				continue
			}
		}
		if !a.ok() {
			r.fail(fmt.Sprint("Watch ", r.watches.requests), "an open stream that answers", a)
			panic(endOfRound{})
		}
		s.log.add(a.response.(*pb.WatchResponse))
	}
}

func (r *round) create(s *watchStream, request *pb.WatchCreateRequest) {
	before := s.log.creations
	s.stream.Send(createRequest(request))
	r.receive(s, func() bool { return s.log.creations > before }, func() {})
}

// roundTrip is a barrier: the server refuses an invalid watch after all earlier requests.
func (r *round) roundTrip(s *watchStream) {
	r.create(s, &pb.WatchCreateRequest{Key: []byte("b"), RangeEnd: []byte("a")})
	if lines := s.log.lines[-1]; len(lines) > 1 {
		s.log.lines[-1] = lines[:len(lines)-1]
	} else {
		delete(s.log.lines, -1)
	}
}

// cancel gets no response if the server does not know the id.
func (r *round) cancel(s *watchStream, id int64) {
	isLive := s.log.live[id]
	s.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}})
	if isLive {
		r.receive(s, func() bool { return !s.log.live[id] }, func() {})
	} else {
		r.roundTrip(s)
	}
}

// drain is a barrier: the answer to a progress request follows all events up to its revision. etcd
// ignores the request while a watch lags or is compacted, so it is repeated.
func (r *round) drain(s *watchStream) {
	poll := func() {
		s.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}})
	}
	for len(s.log.live) > 0 {
		s.log.progress = 0
		poll()
		r.receive(s, func() bool { return s.log.progress >= r.revision || len(s.log.compacted) > 0 }, poll)
		if len(s.log.compacted) == 0 {
			break
		}
		for _, id := range s.log.compacted {
			r.cancel(s, id)
		}
		s.log.compacted = nil
	}
}

// stepWatches creates or cancels a watch, or closes the stream.
func (r *round) stepWatches() {
	r.compareEvents()
	if r.watches == nil || r.oneIn(8) {
		r.closeWatches()
		via := r.someRoute()
		r.watches = &watchPair{
			reference: openWatchStream(r.reference.nodes[0], r.reference.tokens[via.user]),
			subject:   openWatchStream(via.node, r.subject.tokens[via.user]),
			via:       via,
		}
	}
	w := r.watches
	r.catchUp(w.via.node)
	if r.oneIn(4) {
		id := r.number()
		w.requests = append(w.requests, fmt.Sprintf("{cancel %d}", id))
		r.cancel(w.reference, id)
		r.cancel(w.subject, id)
		r.count("Watch/cancel")
		r.compareEvents()
		return
	}
	request := r.watchRequest()
	if allowedRefusalOf(request, nil) != nil || request.WatchId == -1 {
		return // The id -1 marks refusals and progress notifications.
	}
	if r.hasAuth && anyKey(request, isEmptyRange) {
		return // See "empty range" in differences.go.
	}
	if r.hasAuth && w.via.user != "root" && string(request.RangeEnd) == "\x00" {
		return // See "watch without an end" in differences.go.
	}
	w.requests = append(w.requests, fmt.Sprintf("{%v at revision %d}", request, r.revision))
	if request.StartRevision != 0 && len(w.requests) > 1 {
		// etcd does not order progress responses with the response to a create request. After a new
		// revision, a late one is too old for the barrier.
		r.compare(putCall(&pb.PutRequest{Key: []byte("a")}), r.rootRoute())
		r.catchUp(w.via.node)
	}
	r.create(w.reference, request)
	r.create(w.subject, request)
	r.count("Watch/create")
	r.reachStart(request.StartRevision)
	if lines := r.compareEvents(); lines > 0 && len(w.requests) == 1 {
		r.compareJSONWatch(request, lines)
	}
}

// reachStart writes until the newest watch has begun, or cancels it. Later versions of etcd 3.5,
// like BeachDB, answer no progress request before that.
func (r *round) reachStart(start int64) {
	for puts := 0; puts < 3 && r.revision < start; puts++ {
		r.compare(putCall(&pb.PutRequest{Key: []byte(pick(&r.generator, commonKeys...))}), r.rootRoute())
	}
	if r.revision < start {
		r.cancel(r.watches.reference, r.watches.reference.log.newest)
		r.cancel(r.watches.subject, r.watches.subject.log.newest)
	}
}

// compareEvents compares what both streams have received since its last call. It returns the number
// of lines of the watches that were accepted, or 0 after a difference.
func (r *round) compareEvents() (lines int) {
	w := r.watches
	if w == nil {
		return 0
	}
	r.catchUp(w.via.node)
	r.drain(w.reference)
	r.drain(w.subject)
	if !r.compareLogs(fmt.Sprintf("Watch %v as %q", w.requests, w.via.user), w.reference.log, w.subject.log) {
		r.closeWatches()
		return 0
	}
	for id := range w.reference.log.live {
		lines += len(w.reference.log.lines[id])
	}
	totals.add("watch events and responses", lines)
	w.reference.log.lines, w.subject.log.lines = map[int64][]string{}, map[int64][]string{}
	return lines
}

// compareLogs reports the first line that differs.
func (r *round) compareLogs(request string, expected, actual watchLog) bool {
	for _, log := range []watchLog{expected, actual} {
		for id := range log.lines {
			a, b := expected.lines[id], actual.lines[id]
			if reflect.DeepEqual(a, b) {
				continue
			}
			for len(a) > 0 && len(b) > 0 && a[0] == b[0] {
				a, b = a[1:], b[1:]
			}
			r.fail(fmt.Sprintf("%s, id %d", request, id), a, b)
			return false
		}
	}
	return true
}

// compareJSONWatch repeats a watch through JSON. The same watch through gRPC gave so many lines.
func (r *round) compareJSONWatch(request *pb.WatchCreateRequest, lines int) {
	via := r.watches.via
	read := func(c *cluster, n *node) watchLog {
		log := newWatchLog()
		last := n.callJSON(call{"Watch/Watch", "watch", createRequest(request), &pb.WatchResponse{}}, c.tokens[via.user], func(a answer) bool {
			if a.ok() {
				log.add(a.response.(*pb.WatchResponse))
			}
			return len(log.live) > 0 && len(log.lines[request.WatchId]) < lines
		})
		if !last.ok() {
			log.lines[-1] = []string{last.String()}
		}
		return log
	}
	r.count("Watch/create through JSON")
	r.compareLogs(fmt.Sprintf("Watch {%v} through JSON", request), read(r.reference, r.reference.nodes[0]), read(r.subject, via.node))
}

func (r *round) closeWatches() {
	if r.watches != nil {
		r.watches.reference.close()
		r.watches.subject.close()
		r.watches = nil
	}
}
