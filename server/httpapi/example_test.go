package httpapi_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"

	"chainmail"
	"chainmail/server/httpapi"
)

// An application serves the API beside its own pages. Its own login decides who may do what.
func Example() {
	node, err := chainmail.Start(context.Background(), chainmail.Config{Dev: true})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	rights := func(r *http.Request) httpapi.Right {
		if _, password, _ := r.BasicAuth(); password == "secret of the admin" {
			return httpapi.Operate
		}
		return httpapi.Open
	}
	api := httpapi.New(node, httpapi.Options{Allow: rights})
	defer api.Close()
	mux := http.NewServeMux()
	mux.Handle("/chainmail/", http.StripPrefix("/chainmail", api))
	server := httptest.NewServer(mux)
	defer server.Close()

	for _, password := range []string{"a guess", "secret of the admin"} {
		r, err := http.NewRequest("GET", server.URL+"/chainmail/v1/members", nil)
		if err != nil {
			log.Fatal(err)
		}
		r.SetBasicAuth("admin", password)
		answer, err := http.DefaultClient.Do(r)
		if err != nil {
			log.Fatal(err)
		}
		answer.Body.Close()
		fmt.Println(answer.Status)
	}
	// Output:
	// 401 Unauthorized
	// 200 OK
}
