package integration

import (
	"context"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"chainmail/internal/test/testenv"
)

// stubs has a shell function for each command in docs/operate that a test machine cannot run.
// All other commands run as written. In the test, a host is a directory below $hosts and an address
// of this machine.
var stubs = []struct{ command, does string }{
	{"ssh", `mkdir -p $hosts/$1/{etc,bin}; pushd $hosts/$1 >/dev/null; shift; eval "$@"; popd >/dev/null`},
	{"scp", `mkdir -p $hosts/${!#/://}; cp -r "${@:1:$#-1}" $hosts/${!#/://}`},
	{"systemctl", `case $1 in
		start|enable) { kill -0 $(cat pid); } 2>/dev/null && return
			printf 'data_dir = "data"\nmembership {\n  down_after = "5s"\n}\n' >etc/test.hcl # the machine may be busy
			PATH=$PWD/bin:$PATH cluster agent --config etc 2>>log & echo $! >pid
			[[ "$*" = *--no-block* ]] || until cluster health --http-addr ${PWD##*/}:8620; do sleep 0.1; done &>/dev/null;;
		stop) kill $(<pid) || true; wait $(<pid) || true;;
		restart) systemctl stop; systemctl start;;
		reload) kill -HUP $(<pid);;
		*) echo "systemctl $1 has no stand-in" >&2; false;;
		esac`},
	{"journalctl", `case $1 in
		-u) tail ${@:3} log;;
		--vacuum-size=*) mount -o remount,size=200m data;;
		*) echo "journalctl $1 has no stand-in" >&2; false;;
		esac`},
}

// hostReplacer replaces the host names and paths of the runbook by those of the test.
func hostReplacer(network, dir string) *strings.Replacer {
	return strings.NewReplacer("host1", network+"1", "host2", network+"2", "host3", network+"3", "host4", network+"4",
		"host$", network+"$", "/etc/cluster", "etc", "/var/lib/cluster", "data", "/usr/local/bin", "bin",
		"/mnt/backups", dir+"/backups")
}

// setups has, by section title, the commands that create the situation which a section of
// a runbook assumes.
var setups = map[string]string{
	"Alerts": `cluster kv put greeting hello
`,
	"Upgrade one member at a time": newBinary,
	"Upgrade one zone at a time":   newBinary,
	"Back up": `cluster kv put greeting hello
`,
	"Abort a change": stuckChange,
	"Restore": `cluster kv put greeting hello
cluster kv put other world
cluster snapshot save monday.snap
cluster kv delete greeting
`,
	"Restore as of a time": frequentBackups + `when=$(date -u +%FT%TZ)
cluster kv put greeting oops
`,
	lostCluster: frequentBackups + `old=$(ls /mnt/backups)
for i in 1 2 3; do ssh host$i 'systemctl stop; rm -r data/*'; done
for i in 1 2 3; do ssh host$i systemctl start --no-block; done
`,
	restoredCluster: frequentBackups + `old=$(ls /mnt/backups)
`,
	"Most members are down": `kill -9 $(cat $hosts/host2/pid $hosts/host3/pid)
`,
	"A key does not answer": `cluster kv put greeting hello
kill -9 $(cat $hosts/host2/pid $hosts/host3/pid)
! cluster --timeout 5s kv put greeting hi
`,
	"A zone is lost": `kill -9 $(<$hosts/host3/pid)
until cluster members | grep -q '^m3 .* down '; do sleep 0.1; done
`,
	"A disk is lost": `ssh host3 'kill -9 $(<pid); rm -r data/*'
`,
	"A store is missing": `mount() { rm -r data/copies; mv unmounted data/copies; }
for i in 2 3; do ssh host$i 'systemctl stop; mv data/copies unmounted'; done
for i in 2 3; do ssh host$i systemctl start --no-block; done
until [[ $(cluster members) = *"store missing"*"store missing"* ]]; do sleep 0.1; done
`,
	"A disk is full": `
trap 'kill $(jobs -p); wait; umount $hosts/host3/data' EXIT
ssh host3 'systemctl stop; mv data was; mkdir data; mount -t tmpfs -o size=12m none data; cp was/* data -r; systemctl start'
ssh host3 'fallocate -l $(( ($(df --output=avail data | tail -1) - 2000) * 1024 )) data/other'
until cluster members | grep -q full; do sleep 0.1; done
`,
	"A change is stuck": stuckChange,
	"Recover from the loss of most members": `
kill -9 $(<$hosts/host1/pid) $(<$hosts/host2/pid)
until cluster operator recover --plan >plan 2>&1; do sleep 0.1; done
`,
}

// These are the sections of backupPage that TestBackupsInS3 runs too.
const (
	lostCluster     = "If the whole cluster is lost"
	restoredCluster = "Restore into a new cluster"
)

// frequentBackups waits until a scheduled backup has a key, and has ended before the current second.
const frequentBackups = `cluster kv put greeting hello
printf 'backup {\n to = "/mnt/backups"\n every = "2s"\n}\n' >backup.hcl
for i in 1 2 3; do scp backup.hcl host$i:/etc/cluster; ssh host$i systemctl restart; done
until cluster snapshot verify /mnt/backups --as-of 1s &>/dev/null; do sleep 0.1; done
cluster status --wait-ready
`

// newBinary puts the binary of an upgrade into the current directory.
const newBinary = "cp $(command -v cluster) .\n"

// stuckChange begins a change that would take hours.
const stuckChange = newMember + manyKeys + `
cluster limits --rate 1KiB
cluster change apply --add m4 --detach
until [[ $(cluster change status) = *"no more than"* ]]; do sleep 0.1; done
`

// manyKeys writes 12 MB.
const manyKeys = `
(echo k,v; for i in {1..60}; do printf "%d,%0200000d\n" $i $i; done) >keys.csv
cluster kv import keys.csv --key k
`

// newMember starts a fourth member, which joins the cluster.
const newMember = `
cluster tls cert m4 --host host4 --install /etc/cluster --join host1:8621
scp m4/* host4:/etc/cluster
ssh host4 systemctl enable --now cluster-agent
`

// atOnce is how many tasks are tested at the same time. Most of the time is waiting.
const atOnce = 4

const (
	backupPage = "../docs/operate/backup.md"
	formPage   = "../docs/operate/form.md"
	alertsPage = "../docs/operate/alerts.md"

	// threeHosts is the section of formPage that forms the cluster with which each task begins.
	threeHosts = "On three hosts"
)

// runbooks returns the pages whose commands TestBook runs.
func runbooks(t *testing.T) []string {
	t.Helper()
	pages := slices.DeleteFunc(documents(t), func(page string) bool {
		return !strings.HasPrefix(page, "../docs/operate/") || filepath.Base(page) == "console.md" || page == balancePage
	})
	if !slices.Contains(pages, formPage) {
		t.Fatalf("got the runbooks %q, want %s among them", pages, formPage)
	}
	return pages
}

// documents returns all pages below docs.
func documents(t *testing.T) (pages []string) {
	t.Helper()
	err := filepath.WalkDir("../docs", func(path string, _ fs.DirEntry, err error) error {
		if filepath.Ext(path) == ".md" {
			pages = append(pages, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return pages
}

// bookTasks returns the tasks of all runbooks, and among them the one that forms the cluster. Each
// section is a task, and so is the introduction of a page if it has commands or no section follows.
// The commands of all alerts are one task.
func bookTasks(t *testing.T) (tasks []section, form section) {
	t.Helper()
	alerts := section{title: "Alerts"}
	for _, page := range runbooks(t) {
		all := sections(t, page)
		for i, s := range all {
			s.title = strings.TrimPrefix(s.title, "# ")
			switch {
			case page == alertsPage:
				alerts.blocks = append(alerts.blocks, s.blocks...)
			case s.title == oneMachine: // it needs no hosts; see TestClusterOnOneMachine
			case i == 0 && len(all) > 1 && !slices.ContainsFunc(s.blocks, block.isShell):
			default:
				tasks = append(tasks, s)
			}
			if s.title == threeHosts {
				form = s
			}
		}
	}
	if len(form.blocks) == 0 {
		t.Fatalf("%s has no commands below %q", formPage, threeHosts)
	}
	return append(tasks, alerts), form
}

// Each task has commands and its own title, each setup has a task, and the index lists each runbook.
func TestBookIsWellFormed(t *testing.T) {
	tasks, _ := bookTasks(t)
	titles := map[string]bool{}
	for _, task := range tasks {
		if titles[task.title] {
			t.Errorf("two tasks have the title %q", task.title)
		}
		titles[task.title] = true
		if len(task.blocks) == 0 {
			t.Errorf("the task %q has no commands", task.title)
		}
		for i, b := range task.blocks {
			isOutput := b.language == "" && i > 0 && task.blocks[i-1].isShell()
			if !b.isShell() && !isOutput {
				t.Errorf("%s: this block has neither commands (sh) nor what they print:\n%s", task.title, b.text)
			}
		}
	}
	for title := range setups {
		if !titles[title] {
			t.Errorf("the setup %q has no task", title)
		}
	}
	index := readFile(t, "../docs/README.md")
	for _, page := range runbooks(t) {
		if !strings.Contains(index, "]("+strings.TrimPrefix(page, "../docs/")+")") {
			t.Errorf("docs/README.md does not list %s", page)
		}
	}
}

// The commands of each task in docs/operate print what the text below them shows. Each task begins
// with a newly formed cluster.
func TestBook(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	tasks, form := bookTasks(t)
	var all sync.WaitGroup
	free := make(chan struct{}, atOnce)
	for _, task := range tasks {
		all.Go(func() {
			free <- struct{}{}
			defer func() { <-free }()
			t.Run(task.title, func(t *testing.T) { task.test(t, form) })
		})
	}
	all.Wait()
}

// test runs the commands of a task, after those of the first one.
func (task section) test(t *testing.T, first section) {
	script := "hosts=$PWD/hosts\n"
	for _, s := range stubs {
		script += s.command + "() {\n" + s.does + "\n}\n"
	}
	if task.title != first.title {
		script += first.blocks[0].text + setups[task.title]
	}
	for i, b := range task.blocks {
		if b.isShell() {
			script += fmt.Sprintf("echo; echo %s%d\n%s", mark, i, b.text)
		}
	}
	network, dir := loopback(t), t.TempDir()
	out, err := shell(t, dir, hostReplacer(network, dir).Replace(script))
	if strings.Contains(out, "\nmount: ") {
		t.Skipf("no disk can be made small here: %s", out)
	}
	if err != nil {
		logs, _ := exec.Command("sh", "-c", "tail -n 20 "+dir+"/hosts/*/log").CombinedOutput()
		t.Fatalf("%v\n%s\n%s", err, out, logs)
	}
	for i, b := range task.blocks {
		_, printed, _ := strings.Cut(out, fmt.Sprintf("\n%s%d\n", mark, i-1))
		printed, _, _ = strings.Cut(printed, "\n"+mark)
		if want := hostReplacer(network, dir).Replace(b.text); b.language == "" && !shows(printed, want) {
			t.Errorf("the commands print\n%s\nwhich does not show\n%s", printed, want)
		}
	}
}

// mark begins the line before the output of a block.
const mark = "== block "

// shows reports whether a text has all wanted lines in their order. Other lines may be between them.
// Any number of spaces counts as one, and "..." stands for anything.
func shows(text, want string) bool {
	var lines []string
	for line := range strings.Lines(want) {
		words := strings.Fields(regexp.QuoteMeta(line))
		lines = append(lines, strings.ReplaceAll(strings.Join(words, `[ \t]+`), `\.\.\.`, ".*"))
	}
	return regexp.MustCompile(`(?m)^\s*` + strings.Join(lines, `\s*$(?s:.*?)^\s*`) + `\s*$`).MatchString(text)
}

// section is a section of a text in Markdown, with its blocks of code.
type section struct {
	title  string
	blocks []block
}

type block struct{ language, text string }

func (b block) isShell() bool { return b.language == "sh" }

var fenced = regexp.MustCompile("(?ms)^```(\\w*)\n(.*?)^```$")

// sections returns the sections of a file. The first one is what comes before the first title.
func sections(t *testing.T, file string) (all []section) {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for _, part := range strings.Split(string(text), "\n## ") {
		title, _, _ := strings.Cut(part, "\n")
		s := section{title: title}
		for _, b := range fenced.FindAllStringSubmatch(part, -1) {
			s.blocks = append(s.blocks, block{b[1], b[2]})
		}
		all = append(all, s)
	}
	return all
}

// code returns the first block of a section in a language.
func code(t *testing.T, file, title, language string) string {
	t.Helper()
	for _, s := range sections(t, file) {
		for _, b := range s.blocks {
			if s.title == title && b.language == language {
				return b.text
			}
		}
	}
	t.Fatalf("%s has no code in %s below %q", file, language, title)
	return ""
}

// loopback returns the first three octets of a loopback network that only this test uses.
func loopback(t *testing.T) string {
	t.Helper()
	if l, err := net.Listen("tcp", "127.1.0.3:0"); err != nil {
		t.Skipf("this system has one loopback address only: %v", err)
	} else {
		l.Close()
	}
	for {
		network := fmt.Sprintf("127.%d.%d.", 1+rand.IntN(250), rand.IntN(250))
		if guard, err := net.Listen("tcp", network+"254:8620"); err == nil { // the listener reserves the network
			t.Cleanup(func() { guard.Close() })
			return network
		}
	}
}

// shell runs a script that starts members, and ends them. It returns what the script prints.
func shell(t *testing.T, dir, script string, env ...string) (string, error) {
	ctx, done := context.WithTimeout(t.Context(), 20*time.Minute) // a script may build a program on a busy machine
	defer done()
	cmd := exec.CommandContext(ctx, "bash", "-c", "set -e\ntrap 'kill $(jobs -p); wait' EXIT\n"+script)
	cmd.Dir, cmd.Env = dir, append(append(os.Environ(), "CLUSTER_TIMEOUT=1m", "PATH="+filepath.Dir(binary)+":"+os.Getenv("PATH")), env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) } // the members, too
	cmd.WaitDelay = 10 * time.Second
	out, err := cmd.CombinedOutput()
	return string(out), err
}
