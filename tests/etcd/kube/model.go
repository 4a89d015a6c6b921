package main

import (
	"fmt"
	"sort"
	"strings"
	"sync"

	"go.etcd.io/etcd/mvcc/mvccpb"
)

// An object is one version of a key. A missing key is the zero object, and a deletion has only key and mod.
type object struct {
	key, value                  string
	create, mod, version, lease int64
}

func objectOf(kv *mvccpb.KeyValue) object {
	if kv == nil {
		return object{}
	}
	return object{string(kv.Key), string(kv.Value), kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease}
}

func (o object) String() string {
	return fmt.Sprintf("{%s=%.16q (%d bytes) create %d mod %d version %d lease %d}", o.key, o.value, len(o.value), o.create, o.mod, o.version, o.lease)
}

// An event is the change of one key.
type event struct {
	isDelete      bool
	before, after object
}

func (e event) String() string {
	return fmt.Sprintf("%v -> %v (delete: %t)", e.before, e.after, e.isDelete)
}

// A write is an acknowledged put or delete. Without a key, it is the end of the lease.
type write struct {
	revision   int64
	key, value string
	lease      int64
	isDelete   bool
}

// A check compares one answer with the model.
type check struct {
	kind string
	run  func(*model) error
}

// A history collects the writes and the checks of all workers. The checks run at the end, because a read may see a write that is not acknowledged yet.
type history struct {
	sync.Mutex
	writes []write
	checks []check
	counts map[string]int
}

func (h *history) addWrite(w write) {
	h.Lock()
	defer h.Unlock()
	h.writes = append(h.writes, w)
}

func (h *history) addCheck(kind string, run func(*model) error) {
	h.Lock()
	defer h.Unlock()
	h.checks = append(h.checks, check{kind, run})
	h.counts[kind]++
}

// note counts answers that need no check of their own.
func (h *history) note(kind string, number int) {
	h.Lock()
	defer h.Unlock()
	h.counts[kind] += number
}

func (h *history) count(kind string) int {
	h.Lock()
	defer h.Unlock()
	return h.counts[kind]
}

// verify returns the differences between the answers and the model. All workers must have ended.
func (h *history) verify() (failures []error) {
	m, err := newModel(h.writes)
	if err != nil {
		return []error{err}
	}
	for _, c := range h.checks {
		if err := c.run(m); err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", c.kind, err))
		}
	}
	return failures
}

// A model is the state of the database at every revision.
type model struct {
	keys     []string            // sorted
	versions map[string][]object // in the order of their revisions, with the deletions
	events   []event             // in the order of their revisions, and then of their keys
}

func newModel(writes []write) (*model, error) {
	m := &model{versions: map[string][]object{}}
	for _, w := range writes {
		if _, isKnown := m.versions[w.key]; !isKnown && w.key != "" {
			m.versions[w.key] = nil
			m.keys = append(m.keys, w.key)
		}
	}
	sort.Strings(m.keys)
	sort.Slice(writes, func(i, j int) bool { return writes[i].revision < writes[j].revision })
	for i, w := range writes {
		if i > 0 && writes[i-1].revision == w.revision {
			return nil, fmt.Errorf("two writes have revision %d", w.revision)
		}
		if w.key != "" {
			m.apply(w)
			continue
		}
		for _, o := range m.between("", "\xff", w.revision) {
			if o.lease == w.lease {
				m.apply(write{revision: w.revision, key: o.key, isDelete: true})
			}
		}
	}
	return m, nil
}

func (m *model) apply(w write) {
	before, after := m.at(w.key, w.revision), object{key: w.key, mod: w.revision}
	if !w.isDelete {
		after = object{w.key, w.value, before.create, w.revision, before.version + 1, w.lease}
		if before.version == 0 {
			after.create = w.revision
		}
	}
	m.versions[w.key] = append(m.versions[w.key], after)
	m.events = append(m.events, event{w.isDelete, before, after})
}

func (m *model) at(key string, revision int64) object {
	versions := m.versions[key]
	n := sort.Search(len(versions), func(i int) bool { return versions[i].mod > revision })
	if n == 0 || versions[n-1].version == 0 {
		return object{}
	}
	return versions[n-1]
}

// between returns the objects from the key start up to the key end, without the latter.
func (m *model) between(start, end string, revision int64) (objects []object) {
	for _, key := range m.keys[sort.SearchStrings(m.keys, start):sort.SearchStrings(m.keys, end)] {
		if o := m.at(key, revision); o.version > 0 {
			objects = append(objects, o)
		}
	}
	return objects
}

func (m *model) eventsAfter(prefix string, revision int64) (events []event) {
	for _, e := range m.events {
		if e.after.mod > revision && strings.HasPrefix(e.after.key, prefix) {
			events = append(events, e)
		}
	}
	return events
}
