// A client of go-dqlite with two prepared statements. Usage: goclient DATABASE ADDRESS ...
// Each line of its input is a number. For each, it reads the table t, and counts the rows whose value
// is at least that number by an UPDATE. Both run at once, each on a connection of its own. It answers
// with a line: the value and the count.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"os"

	"github.com/canonical/go-dqlite/client"
	"github.com/canonical/go-dqlite/driver"
)

func check(err error) {
	if err != nil {
		fmt.Println("error:", err)
		os.Exit(1)
	}
}

func prepare(statement string) *sql.Stmt {
	db, err := sql.Open("dqlite", os.Args[1])
	check(err)
	prepared, err := db.Prepare(statement)
	check(err)
	return prepared
}

func count(update *sql.Stmt, least int64, counted chan<- int64) {
	result, err := update.Exec(least)
	check(err)
	rows, err := result.RowsAffected()
	check(err)
	counted <- rows
}

func main() {
	members := []client.NodeInfo{}
	for _, address := range os.Args[2:] {
		members = append(members, client.NodeInfo{Address: address})
	}
	store := client.NewInmemNodeStore()
	check(store.Set(context.Background(), members))
	dqlite, err := driver.New(store)
	check(err)
	sql.Register("dqlite", dqlite)
	query, update := prepare("SELECT v FROM t"), prepare("UPDATE t SET v = v WHERE v >= ?")

	var least, value int64
	counted := make(chan int64)
	for {
		if _, err := fmt.Scan(&least); err != nil {
			return
		}
		go count(update, least, counted)
		check(query.QueryRow().Scan(&value))
		fmt.Println(value, <-counted)
	}
}
