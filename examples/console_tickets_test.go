package examples

import (
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"

	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

var (
	purchases   = flag.Int("purchases", testenv.Size(3000, 100_000), "runs among which the console must find one; a multiple of 1000")
	screenshots = flag.String("screenshots", "", "directory for pictures of the console's pages")
)

// consoleFindsFailedRun is an operator's search in the example tickets: for the latest failed run,
// its error, and the actor that it has called.
func consoleFindsFailedRun(t *testing.T, program string) {
	testenv.SkipUnlessNightly(t)
	m, public := publicMember(t, program)
	latest := *purchases * 9 / 10 // neither the highest ID of a failed run, nor on the first page
	sellTickets(t, "http://"+public, func(seat int) bool { return seat%1000 == 999 && seat < latest-500 || seat == latest })

	var b *browser
	visit := func(name string, navigate func()) {
		t.Helper()
		before := recordsRead(t, m)
		navigate()
		b.awaitLoaded()
		const maxRecords = 2000
		got := recordsRead(t, m) - before
		t.Logf("%s: %d records", name, got)
		if got > maxRecords || got == 0 && name == "runs" {
			t.Errorf("%s: got %d records read, want at most %d, and some for a list", name, got, maxRecords)
		}
		b.readable(name)
	}
	follow := func(name, link, id, want string) {
		t.Helper()
		visit(name, func() { b.choose(link); b.shows(id, want) })
	}
	visit("tickets", func() {
		b = openPage(t, "http://"+m.HTTP+"/ui/")
		b.shows("members", "leader")
	})
	follow("runs", `nav [href="#/workflows"]`, "runs", "succeeded")
	visit("failed-runs", func() { b.pick("[name=status]", "failed"); b.shows("runs", "declined") })
	follow("run", "#runs tbody a", "title", fmt.Sprint("order-", latest))
	b.shows("run", "the card was declined")
	b.shows("run", `"card":"bad"`)
	b.shows("steps", "2500")
	follow("freed-seat", "#steps a", "title", fmt.Sprint("gig/", latest))
	b.shows("state", "has no state") // the compensation has freed the seat
	b.shows("replicas", "dev (owner)")
	follow("keys", `#title [href="#/actors/seat"]`, "keys", `"sold" "ada" 2500`)
	follow("seat", "#keys tbody a", "state", `"order-1"`)
	follow("types", `nav [href="#/actors"]`, "indexes", "ready")
	follow("topics", `nav [href="#/topics"]`, "topics", "sales")
	follow("topic", "#topics a", "events", "2500")
}

// sellTickets tries to buy each seat of a new event, roughly in their order.
func sellTickets(t *testing.T, base string, isDeclined func(seat int) bool) {
	const buyers = 128
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: buyers}}
	defer client.CloseIdleConnections()
	put := func(path, body string, want int) {
		r, _ := http.NewRequest(http.MethodPut, base+path+"?timeout=5m", strings.NewReader(body))
		resp, err := client.Do(r)
		if err != nil {
			t.Error(err)
			return
		}
		defer resp.Body.Close()
		if text, _ := io.ReadAll(resp.Body); resp.StatusCode != want {
			t.Errorf("%s: got %d %s, want %d", path, resp.StatusCode, text, want)
		}
	}
	put("/events/gig", fmt.Sprintf(`{"seats": %d, "cents": 2500}`, *purchases), http.StatusOK)
	put("/customers/ada", `{"email": "ada@example.com"}`, http.StatusOK)
	seats := make(chan int)
	var wg sync.WaitGroup
	for range buyers {
		wg.Go(func() {
			for seat := range seats {
				card, want := "good", http.StatusOK
				if isDeclined(seat) {
					card, want = "bad", http.StatusUnprocessableEntity
				}
				put(fmt.Sprint("/holds/gig/", seat), `"ada"`, http.StatusOK)
				put(fmt.Sprint("/orders/order-", seat),
					fmt.Sprintf(`{"event": "gig", "seat": %d, "customer": "ada", "card": %q, "pdf_size": 1}`, seat, card), want)
			}
		})
	}
	for seat := 1; seat <= *purchases && !t.Failed(); seat++ {
		seats <- seat
	}
	close(seats)
	wg.Wait()
}

// recordsRead returns how many records a member has read from its store.
func recordsRead(t *testing.T, m *process.Member) int {
	resp, err := http.Get("http://" + m.HTTP + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	n, err := strconv.ParseFloat(string(regexp.MustCompile(`\nchainmail_store_read_records_total (\S+)`).FindSubmatch(text)[1]), 64)
	if err != nil {
		t.Fatal(err)
	}
	return int(n)
}

// screenshot saves a picture of the window, if the flag -screenshots asks for that.
func (b *browser) screenshot(name string) {
	if *screenshots == "" {
		return
	}
	b.await("(scrollTo(0, 0), document.activeElement.blur(), true)")
	var picture struct{ Data []byte }
	b.call("Page.captureScreenshot", nil, &picture)
	if err := os.WriteFile(filepath.Join(*screenshots, name+".png"), picture.Data, 0o644); err != nil {
		b.t.Fatal(err)
	}
}
