// Writes a key, replaces its value conditionally, and watches this change.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"go.etcd.io/etcd/clientv3"
)

func main() {
	db, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:]})
	check(err)
	defer db.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()

	_, err = db.Put(ctx, "tide", "high")
	check(err)
	got, err := db.Get(ctx, "tide")
	check(err)
	fmt.Println("tide is", string(got.Kvs[0].Value))

	isHigh := clientv3.Compare(clientv3.Value("tide"), "=", "high")
	txn, err := db.Txn(ctx).If(isHigh).Then(clientv3.OpPut("tide", "low")).Commit()
	check(err)
	if txn.Succeeded {
		fmt.Println("replaced")
	}

	changes := <-db.Watch(ctx, "tide", clientv3.WithRev(got.Header.Revision+1))
	check(changes.Err())
	for _, event := range changes.Events {
		fmt.Println("changed to", string(event.Kv.Value))
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
