package config

import (
	"flag"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"chainmail"
	"chainmail/internal/backup"
)

var update = flag.Bool("update", false, "write config.hcl.example and docs/reference/settings.md, and add to the promised settings")

const exampleFile = "../../../config.hcl.example"

// The example in the repository holds every key with its default, and nothing else.
func TestExampleIsComplete(t *testing.T) {
	want := Example(Default())
	if *update {
		if err := os.WriteFile(exampleFile, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(exampleFile)
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != want {
		t.Errorf("config.hcl.example differs from the keys in the code; run make reference")
	}
	f, err := read(got)
	if err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(f, Default()) {
		t.Errorf("the example gives %+v", f)
	}
	if _, err := f.Agent(); err != nil {
		t.Error(err)
	}
}

// A line of keys.txt whose key is misspelled or no longer exists would be ignored silently.
func TestDocumentedKeysExist(t *testing.T) {
	example := Example(Default())
	for line := range strings.Lines(keyDocs) {
		if key, doc, _ := strings.Cut(line, " "); !strings.Contains(example, "# "+doc) {
			t.Errorf("keys.txt describes %s, which is not a key or block", key)
		}
	}
}

// read returns the settings in the text of a file.
func read(src []byte) (*File, error) {
	f, err := parse(src, "config.hcl")
	if err != nil {
		return nil, err
	}
	return decode(f.Body)
}

func TestEmptyFileGivesDefaults(t *testing.T) {
	f, err := read([]byte("node_id = \"a\"\nports {\n http = 1\n}\n"))
	if err != nil {
		t.Fatal(err)
	}
	want := Default()
	want.NodeID, want.Ports.HTTP = "a", 1
	if !reflect.DeepEqual(f, want) {
		t.Errorf("got %+v, want %+v", f, want)
	}
	a, err := f.Agent()
	if err != nil || a.Node.BindAddr != "127.0.0.1:8621" || a.HTTPBind != "127.0.0.1:1" || a.Node.Raft.Heartbeat != 2*time.Second ||
		a.LeaveTimeout != 0 || a.Node.Limits.QueuedBytes != 64<<20 {
		t.Errorf("%+v %v", a, err)
	}
}

func TestRefused(t *testing.T) {
	for _, c := range []struct{ name, src, want string }{
		{"unknown key", "node_id = \"a\"\nclustername = \"x\"\n",
			`config.hcl:2: Unsupported argument: An argument named "clustername" is not expected here. Did you mean "cluster_name"?`},
		{"unknown block", "membreship {\n}\n",
			`config.hcl:1: Unsupported block type: Blocks of type "membreship" are not expected here. Did you mean "membership"?`},
		{"unknown key in a block", "ports {\n htpp = 1\n}\n", `config.hcl:2: Unsupported argument`},
		{"block twice", "ports {\n}\nports {\n}\n", "config.hcl:3: Duplicate ports block"},
		{"wrong kind", "weight = \"many\"\n", "config.hcl:1: Unsuitable value type"},
		{"no HCL", "weight = = 1\n", "config.hcl:1: Invalid expression"},
		{"bad duration", "membership {\n down_after = \"3\"\n}\n", `membership.down_after is "3"; write a duration`},
		{"bad size", "transfer {\n rate_limit = \"fast\"\n}\n", `transfer.rate_limit: "fast" is not a size`},
		{"negative size", "transfer {\n rate_limit = \"-1MiB\"\n}\n", "is not a size"},
		{"even expectation", "server {\n bootstrap_expect = 2\n retry_join = [\"h:1\"]\n}\n", `"bootstrap_expect" is 2`},
		{"space after a zone", `zone = "north "`, "remove the space"},
		{"home", `data_dir = "~/data"`, "only a shell expands"},
		{"default port", `acl { origins = ["https://app.example:443"] }`, "leave out the default port"},
		{"backups all the time", `backup { every = "0" }`, "must not be 0"},
		{"backups too often", "backup {\n to = \"/b\"\n every = \"15ms\"\n}\n", "at least 1s"},
		{"backups to nowhere", `backup { every = "1h" }`, "backup.to is empty"},
		{"backups without the import", `backup { to = "s3://bucket" }`, "chainmail/server/s3"},
		{"no number", `limits { memory = "NaN" }`, "is not a size"},
		{"expectation without others", "server {\n bootstrap_expect = 3\n}\n", `"retry_join" is empty`},
		{"joins itself", "advertise = \"h\"\nserver {\n retry_join = [\"h:8621\"]\n}\n", "lists only this member"},
		{"address without port", "server {\n retry_join = [\"h\"]\n}\n", "write host:port"},
		{"wildcard advertise", "advertise = \"0.0.0.0\"\n", "is a wildcard"},
		{"all addresses without tls", "bind_addr = \"0.0.0.0\"\n", "cluster tls ca"},
		{"half of tls", "tls {\n ca_file = \"x\"\n}\n", "must set all of"},
		{"store", "store {\n backend = \"oracle\"\n}\n", `store "oracle" is not known`},
		{"postgres without dsn", "store {\n backend = \"postgres\"\n}\n", `store "postgres" requires "dsn", and no other store takes it`},
		{"dsn without postgres", "store {\n dsn = \"host=h\"\n}\n", `store "postgres" requires "dsn", and no other store takes it`},
		{"postgres without directory", "data_dir = \"\"\nstore {\n backend = \"postgres\"\n dsn = \"host=h\"\n}\n", `needs "data_dir"`},
		{"store without directory", "data_dir = \"\"\n", `needs "data_dir"`},
		{"budgets", "membership {\n remove_down_after = \"500ms\"\n}\n", `"remove_down_after" (500ms) is less than "down_after" (1s)`},
		{"down too soon", "membership {\n down_after = \"100ms\"\n}\n", "down_after is 100ms; at least"},
		{"negative time to leave", "membership {\n leave_timeout = \"-1s\"\n}\n", "write a duration"},
		{"memory", "limits {\n memory = \"1MiB\"\n}\n", "limits.memory is 1MiB; at least 64MiB"},
		{"no mailbox", "limits {\n mailbox = 0\n}\n", "limits.mailbox is 0; it must be at least 1"},
		{"no held bytes", "limits {\n queued_bytes = \"0\"\n}\n", "limits.queued_bytes is 0; it must be at least 1"},
		{"negative limit", "limits {\n mailbox = -1\n}\n", "limits.mailbox is -1"},
		{"no callers", "limits {\n http_connections = 0\n}\n", "limits.http_connections is 0"},
		{"level", "log_level = \"loud\"\n", "log_level"},
		{"same ports", "ports {\n http = 8621\n}\n", "must differ"},
		{"port", "ports {\n http = 70000\n}\n", "0 to 65535"},
		{"multiplier", "raft {\n performance_multiplier = 100\n}\n", "performance_multiplier"},
		{"replicas", "ring {\n replicas = 8\n}\n", `"replicas" is 8`},
		{"tokens without tls", "bind_addr = \"0.0.0.0\"\nacl {\n token_file = \"x\"\n}\n", "acl.plain_tokens"},
		{"host with a port", "acl {\n hosts = [\"a:80\"]\n}\n", `acl.hosts contains "a:80"`},
		{"origin with a path", "acl {\n origins = [\"https://a/\"]\n}\n", `acl.origins contains "https://a/"`},
		{"origin without a scheme", "acl {\n origins = [\"a\"]\n}\n", `acl.origins contains "a"`},
		{"weight", "weight = 65\n", `"weight" is 65`},
		{"no retention", "idempotency_retention = \"0s\"\n", `"idempotency_retention" is 0`},
		{"variable that is not set", "\nzone = env(\"CHAINMAIL_NONE\")\n",
			`config.hcl:2: Error in function call: Call to function "env" failed: the environment variable CHAINMAIL_NONE is not set`},
	} {
		t.Run(c.name, func(t *testing.T) {
			f, err := read([]byte(c.src))
			if err == nil {
				_, err = f.Agent()
			}
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v\nwant %s", err, c.want)
			}
		})
	}
}

func TestEnvironment(t *testing.T) {
	t.Setenv("HOST", "m1")
	t.Setenv("PORT", "7000")
	f, err := read([]byte("node_id = env(\"HOST\")\nadvertise = \"${env(\"HOST\")}.example.com\"\nports {\n http = env(\"PORT\")\n}\n"))
	if err != nil || f.NodeID != "m1" || f.Advertise != "m1.example.com" || f.Ports.HTTP != 7000 {
		t.Errorf("%+v %v", f, err)
	}
}

// Without TLS and tokens, the API listens only on loopback. Members on one machine each have their own address.
func TestUnprotectedAPIBindsToLoopback(t *testing.T) {
	for bind, want := range map[string]string{"127.0.0.2": "127.0.0.2:8620", "10.0.0.1": "127.0.0.1:8620", "0.0.0.0": "127.0.0.1:8620"} {
		f := Default()
		f.BindAddr, f.TLS.Mode = bind, "insecure"
		if a, err := f.Agent(); err != nil || a.HTTPBind != want {
			t.Errorf("bind_addr %s: got %s, %v, want %s", bind, a.HTTPBind, err, want)
		}
	}
}

func TestBindAddrFollowsTLS(t *testing.T) {
	for src, want := range map[string]string{
		"":                                 "127.0.0.1:8621",
		"tls {\n mode = \"insecure\"\n}\n": "0.0.0.0:8621",
		"tls {\n ca_file = \"a\"\n cert_file = \"a\"\n key_file = \"a\"\n}\n": "0.0.0.0:8621",
		"bind_addr = \"127.0.0.2\"\ntls {\n mode = \"insecure\"\n}\n":         "127.0.0.2:8621",
	} {
		f, err := read([]byte(src))
		if err != nil {
			t.Fatal(err)
		}
		if a, err := f.Agent(); err != nil || a.Node.BindAddr != want {
			t.Errorf("%q binds %s, %v; want %s", src, a.Node.BindAddr, err, want)
		}
	}
}

func TestPlainTokens(t *testing.T) {
	for src, want := range map[string]bool{
		"bind_addr = \"0.0.0.0\"":   true,
		"bind_addr = \"host\"":      true,
		"bind_addr = \"127.0.0.2\"": false,
		"bind_addr = \"::1\"":       false,
		"tls {\n ca_file = \"a\"\n cert_file = \"a\"\n key_file = \"a\"\n}": false,
	} {
		f, err := read([]byte(src + "\n"))
		if err != nil {
			t.Fatal(err)
		}
		f.ACL.TokenFile, f.ACL.PlainTokens = "tokens", true
		if a, _ := f.Agent(); a.PlainTokens() != want {
			t.Errorf("%s: tokens in plain text: %t", src, !want)
		}
	}
}

func TestReadDirectory(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "app[1]") // not a pattern
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := Read(dir); err == nil || !strings.Contains(err.Error(), "no *.hcl file") {
		t.Error(err)
	}
	files := map[string]string{"10-id.hcl": "\ufeff# old Mac\rnode_id = \"a\"\r", "20-ports.hcl": "ports {\n http = 7\n}\n", "x.txt": "no = HCL ="}
	for name, src := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(src), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	f, err := Read(dir)
	if err != nil || f.NodeID != "a" || f.Ports.HTTP != 7 {
		t.Errorf("%+v %v", f, err)
	}
	if err := os.WriteFile(filepath.Join(dir, "30.hcl"), []byte("node_id = \"b\"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Read(dir); err == nil || !strings.Contains(err.Error(), "30.hcl:1") {
		t.Errorf("a key in two files gives %v", err)
	}
	if _, err := Read(filepath.Join(dir, "none")); err == nil {
		t.Error("a missing file is read")
	}
}

func TestSizes(t *testing.T) {
	for text, want := range map[string]int64{"0": 0, "64MiB": 64 << 20, "1.5 KiB": 1536, "2GB": 2e9, "17": 17, "3B": 3, "2Gi": 2 << 30} {
		if n, err := ParseSize(text); err != nil || n != want {
			t.Errorf("%q is %d, %v", text, n, err)
		}
	}
	for _, n := range []int64{0, 1, 1023, 1024, 64 << 20, 5 << 40} {
		if back, err := ParseSize(FormatSize(n)); err != nil || back != n {
			t.Errorf("%d is written %s and read %d, %v", n, FormatSize(n), back, err)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(Example(Default())))
	f.Add([]byte("server {\n retry_join = [1, \"a\", null]\n}\nraft = {}\n"))
	f.Fuzz(func(t *testing.T, src []byte) {
		if file, err := read(src); err == nil {
			file.Agent()
		}
	})
}

func TestBackupSettings(t *testing.T) {
	f := Default()
	want := chainmail.Backup{Every: backup.DefaultEvery, Full: backup.DefaultFull, Keep: backup.DefaultKeep}
	if a, err := f.Agent(); err != nil || a.Node.Backup != want {
		t.Errorf("got %+v, %v; want the defaults of package chainmail", a.Node.Backup, err)
	}
	f.Backup.To = "/mnt/backups"
	f.Backup.Keep = "0"
	if a, err := f.Agent(); err != nil || a.Node.Backup.Keep >= 0 {
		t.Errorf("got %+v, %v; want backups to be kept forever", a.Node.Backup, err)
	}
	f.Backup.Verify = "2d"
	if a, err := f.Agent(); err != nil || a.Node.Backup.Verify != 48*time.Hour {
		t.Errorf("got %+v, %v; want backups to be verified every 2 days", a.Node.Backup, err)
	}
	f.Backup.To = "s3://key:hunter2@bucket"
	_, err := f.Agent()
	f.HideSecrets()
	if err == nil || strings.Contains(err.Error()+Example(f), "hunter2") {
		t.Errorf("got the error %v and the setting %s, want both without the secret", err, f.Backup.To)
	}
}
