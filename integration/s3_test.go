package integration

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
)

const bucket, accessKey, secretKey = "backups", "access-key", "secret-key-of-the-test"

// seaweed is a SeaweedFS on loopback. The members reach it through a proxy, which can hold back uploads.
type seaweed struct {
	t      *testing.T
	args   []string
	server *exec.Cmd
	core   *minio.Core
	proxy  *httptest.Server

	holdsUpload atomic.Bool   // the next request that completes an upload gets no answer
	held        chan struct{} // capacity 1
}

func startSeaweed(t *testing.T) *seaweed {
	weed, dir := testenv.Program(t, "weed"), t.TempDir()
	// The server takes these too.
	t.Setenv("AWS_ACCESS_KEY_ID", accessKey)
	t.Setenv("AWS_SECRET_ACCESS_KEY", secretKey)
	s := &seaweed{t: t, held: make(chan struct{}, 1), args: []string{weed, "-logdir", dir, "server", "-dir", dir,
		"-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.volumeSizeLimitMB=256", "-volume.max=0",
		"-s3", "-s3.port.iceberg=0", "-s3.localSocket", dir + "/s3.sock", "-filer.localSocket", dir + "/filer.sock"}}
	ports := strings.Fields("s3.port s3.port.grpc master.port master.port.grpc volume.port volume.port.grpc filer.port filer.port.grpc")
	addrs, err := process.Addresses(len(ports))
	if err != nil {
		t.Fatal(err)
	}
	for i, name := range ports {
		_, port, _ := net.SplitHostPort(addrs[i])
		s.args = append(s.args, "-"+name, port)
	}
	addr := addrs[0]
	s.core, err = minio.NewCore(addr, &minio.Options{Creds: credentials.NewStaticV4(accessKey, secretKey, ""), Region: "us-east-1"})
	if err != nil {
		t.Fatal(err)
	}
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addr})
	forward.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
	s.proxy = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && r.URL.Query().Has("uploadId") && s.holdsUpload.Swap(false) {
			io.Copy(io.Discard, r.Body) // only then does the context end with the connection
			s.held <- struct{}{}
			<-r.Context().Done()
			return
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(s.proxy.Close)
	s.start()
	t.Cleanup(s.kill)
	(&cluster{t: t}).until("the bucket exists", func(ctx context.Context) (bool, string) {
		s.core.MakeBucket(ctx, bucket, minio.MakeBucketOptions{})
		err := s.put(ctx, "shop/README")
		return err == nil, fmt.Sprint(err)
	})
	return s
}

func (s *seaweed) start() {
	s.server = exec.Command(s.args[0], s.args[1:]...)
	if err := s.server.Start(); err != nil {
		s.t.Fatal(err)
	}
}

func (s *seaweed) kill() {
	s.server.Process.Kill()
	s.server.Wait()
}

func (s *seaweed) put(ctx context.Context, key string) error {
	_, err := s.core.Client.PutObject(ctx, bucket, key, strings.NewReader("x"), 1, minio.PutObjectOptions{})
	return err
}

func (s *seaweed) keys() (all []string) {
	for object := range s.core.ListObjectsIter(s.t.Context(), bucket, minio.ListObjectsOptions{Recursive: true}) {
		if object.Err != nil {
			s.t.Fatal(object.Err)
		}
		all = append(all, object.Key)
	}
	return all
}

func (s *seaweed) uploads() (ids []string) {
	page, err := s.core.ListMultipartUploads(s.t.Context(), bucket, "", "", "", "", 0)
	if err != nil {
		s.t.Fatal(err)
	}
	for _, u := range page.Uploads {
		ids = append(ids, u.UploadID)
	}
	return ids
}

// awaitBackups waits until the status of the backups meets a condition.
func (c *cluster) awaitBackups(what string, met func(*admin.BackupStatus) bool) {
	c.t.Helper()
	c.until(what, func(ctx context.Context) (bool, string) {
		s, err := api.GetLocalStatus.Call(ctx, c.client, nil)
		return err == nil && met(s.Backup), fmt.Sprintf("%+v, %v", s.Backup, err)
	})
}

func (c *cluster) awaitNewBackup() {
	c.t.Helper()
	now := time.Now()
	c.awaitBackups("a backup is made", func(b *admin.BackupStatus) bool { return b.Last.After(now) && b.Error == "" })
}

// A shop backs itself up while its leader and its store fail. Then it loses all disks, and returns by the runbook.
func TestBackupsInS3(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	s := startSeaweed(t)
	tickets, dir := build(t, "..", "./examples/tickets"), t.TempDir()
	parameters := "?endpoint=" + s.proxy.URL
	settings := process.Settings{Store: chainmail.StorePebble,
		Extra: fmt.Sprintf("backup {\n to = %q\n every = \"2s\"\n full = \"8s\"\n keep = \"10s\"\n}\n", "s3://backups/shop"+parameters)}
	c := startClusterWith(t, tickets, 3, settings, nil)
	old := c.placement().ClusterID
	runScript := func(script string) string {
		t.Helper()
		script = strings.NewReplacer(`/mnt/backups"`, "s3://backups/shop"+parameters+`"`,
			"/mnt/backups/$old", "s3://backups/shop/$old"+parameters).Replace(script)
		out, err := shell(t, dir, "cluster() { "+tickets+` "$@"; }`+"\ntrap - EXIT\n"+script, "old="+old,
			"CLUSTER_HTTP_ADDR="+strings.Join(c.endpoints(), ","), "CLUSTER_MEMBERS="+strings.Join(c.set.Join, ","))
		if err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
		return out
	}

	t.Log("more than a page of other files come before the backups in a listing")
	others := []string{"shop/README", "shop/" + strings.Repeat("0", 32) + "/0000000001-20000101T000000Z-full.snap"}
	for i := range 1100 {
		others = append(others, fmt.Sprintf("shop/%s/0-%04d.txt", old, i))
	}
	for _, key := range others {
		c.must(s.put(t.Context(), key))
	}
	foreignUpload, err := s.core.NewMultipartUpload(t.Context(), bucket, "shop/"+old+"/video", minio.PutObjectOptions{})
	c.must(err)
	runScript("cluster load --rate 10 --duration 5s")
	runScript("for i in {1..20}; do head -c 1000000 /dev/urandom | cluster kv put large$i -; done") // for several parts
	c.awaitNewBackup()
	early := s.keys()

	t.Log("the leader is killed during a backup")
	s.holdsUpload.Store(true)
	select {
	case <-s.held:
	case <-waitContext(t).Done():
		t.Fatal("no backup begins")
	}
	leader, _ := c.leader()
	killed := slices.DeleteFunc(s.uploads(), func(id string) bool { return id == foreignUpload })
	running := c.placement().Delivery.Snapshots
	c.must(leader.Kill())
	c.awaitNewBackup()
	runScript(`cluster snapshot verify "/mnt/backups/$old"`)
	c.awaitPlacement("the snapshot has ended", func(p *membership.Placement) bool {
		return !slices.Contains(p.Delivery.Snapshots, running[0])
	})
	if left := s.uploads(); len(killed) != 1 || slices.Contains(left, killed[0]) || !slices.Contains(left, foreignUpload) {
		t.Errorf("got the uploads %v, want %s and not %v", left, foreignUpload, killed)
	}
	c.must(leader.Start())
	c.awaitReady(c.members...)

	t.Log("the store fails and returns, while the shop sells")
	s.kill()
	runScript("cluster load --rate 10 --duration 5s")
	c.awaitBackups("the error is shown", func(b *admin.BackupStatus) bool { return b.Error != "" && !b.Last.IsZero() })
	s.start()
	books := regexp.MustCompile(`ok: [1-9]\d* cents sold.*`)
	want := books.FindString(runScript("cluster audit"))
	c.until("the early backups expire", func(context.Context) (bool, string) {
		c.awaitNewBackup()
		isEarly := func(key string) bool { return slices.Contains(early, key) && !slices.Contains(others, key) }
		return !slices.ContainsFunc(s.keys(), isEarly), ""
	})

	t.Log("all disks are lost")
	for _, m := range c.members {
		c.must(m.Kill())
		c.wipe(m)
		if log, _ := os.ReadFile(m.Log()); bytes.Contains(log, []byte(secretKey)) {
			t.Errorf("%s has the secret key", m.Log())
		}
	}
	wantBooks := func(what string) {
		t.Helper()
		if got := books.FindString(runScript("cluster audit")); got != want || got == "" {
			t.Errorf("the %s cluster has %q, want %q", what, got, want)
		}
	}
	var voters []string
	for i, m := range c.members {
		c.must(m.Configure(settings))
		c.must(m.Start())
		voters = append(voters, fmt.Sprintf("m%d=host%[1]d:8621", i+1), m.ID+"="+m.Cluster)
	}
	t.Log(runScript(strings.NewReplacer(voters...).Replace(code(t, backupPage, lostCluster, "sh"))))
	wantBooks("founded")
	for _, m := range c.members {
		c.must(m.Kill())
	}

	t.Log("the same backup is restored into an empty cluster")
	kept := slices.Concat(s.keys(), others)
	c = startClusterWith(t, tickets, 3, settings, nil)
	c.awaitNewBackup()
	t.Log(runScript(code(t, backupPage, restoredCluster, "sh")))
	file := regexp.MustCompile(`using (\S+),`).FindStringSubmatch(runScript(`cluster snapshot verify "/mnt/backups/$old" 2>&1`))[1]
	runScript("cluster snapshot verify '" + file + "'")
	wantBooks("restored")
	first := "shop/" + c.placement().ClusterID + "/"
	all := s.keys()
	first = all[slices.IndexFunc(all, func(key string) bool { return strings.HasPrefix(key, first) })]
	c.until("the new cluster deletes backups", func(context.Context) (bool, string) {
		c.awaitNewBackup()
		all = s.keys()
		return !slices.Contains(all, first), filepath.Base(first) + " is still there"
	})
	for _, key := range kept {
		if !slices.Contains(all, key) {
			t.Errorf("%s was deleted", key)
		}
	}
}
