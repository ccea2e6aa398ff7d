package integration

import (
	"testing"

	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

// reportProgram is the rest of a program with the code of the page. It has one more command.
const reportProgram = `package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"chainmail/actor"
	"chainmail/client"
	"chainmail/server"
)

func main() {
	if os.Args[1] != "report" {
		server.Main(Tenants)
	}
	c, err := client.Dial(context.Background(), client.Config{Members: os.Args[2:]})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(callsByPlan(context.Background(), c))
}
`

// Both reports of the page give the sums that it shows.
func TestReports(t *testing.T) {
	const page = "../docs/develop/reports.md"
	testenv.Program(t, "duckdb")
	dir := t.TempDir()
	source := goFile(t, dir, "report.go", reportProgram+code(t, page, "Sum by group in Go", "go"))
	program := build(t, "..", source)
	m := startClusterWith(t, program, 3, process.Settings{}, nil).members[0]
	out, err := shell(t, dir, `trap - EXIT
(for i in {1..30}; do echo f$i,free,1; done; for i in {1..300}; do echo t$i,team,3; done) |
	cluster actors import tenant - --key id --header id,plan,calls
`+program+" report "+m.Cluster+"\n"+code(t, page, "Use SQL", "sh"), "CLUSTER_HTTP_ADDR="+m.HTTP)
	if want := "map[free:30 team:900] <nil>\n" + code(t, page, "Use SQL", ""); err != nil || !shows(out, want) {
		t.Errorf("got %v and\n%s\nwant\n%s", err, out, want)
	}
}
