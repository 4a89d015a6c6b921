// The mode large: reads of a database that need not fit into memory.

package main

import "fmt"

func large() {
	pods := newResource("pods", *objects, objectBytes)
	create("create", pods)
	reportFootprint("after_create")
	pods.randomGets(fmt.Sprint("random_gets_", *workers), *workers)
	pods.randomGets("random_gets_alone", 1)
	measureRead("count_pods", pods.count)
	reportFootprint("after_reads")
}
