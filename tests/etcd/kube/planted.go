package main

import (
	"fmt"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/mvcc/mvccpb"
)

type responses = []clientv3.WatchResponse

// checkPlanted plants each kind of fault in a watch's correct responses, and fails unless compareEvents detects it.
// It returns false and no error if fewer than two responses have events.
func checkPlanted(correct responses, expected []event) (bool, error) {
	var filled responses
	for _, response := range correct {
		if len(response.Events) > 0 {
			filled = append(filled, response)
		}
	}
	if len(filled) < 2 {
		return false, nil
	}
	first, second := filled[0], filled[1]
	changed := func(change func(*clientv3.Event)) responses {
		event, response := *first.Events[0], first
		change(&event)
		response.Events = append([]*clientv3.Event{&event}, first.Events[1:]...)
		return responses{response}
	}
	progress := func(revision int64) (response clientv3.WatchResponse) {
		response.Header.Revision = revision
		return response
	}
	for fault, planted := range map[string]responses{
		"a lost event":                   {second},
		"a repeated event":               {first, first},
		"an event out of order":          {second, first},
		"a wrong previous value":         changed(func(e *clientv3.Event) { e.PrevKv = &mvccpb.KeyValue{Key: e.Kv.Key, Value: []byte("planted")} }),
		"a wrong type":                   changed(func(e *clientv3.Event) { e.Type = mvccpb.PUT + mvccpb.DELETE - e.Type }),
		"progress that overtakes events": {first, progress(second.Events[0].Kv.ModRevision), second},
		"progress that moves back":       {first, progress(first.Events[0].Kv.ModRevision - 1)},
	} {
		if compareEvents(planted, expected) == nil {
			return false, fmt.Errorf("the check does not notice %s", fault)
		}
	}
	return true, nil
}
