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

// backedUpShop is a cluster of the example tickets, whose backups go to a bucket.
type backedUpShop struct {
	*cluster
	store    *seaweed
	program  string
	dir      string // in which all scripts run
	settings process.Settings
	old      string // the ID of the first cluster
}

// A shop backs itself up while its leader and its store fail. Then it loses all disks, and returns by the runbook.
func TestBackupsInS3(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	b := &backedUpShop{store: startSeaweed(t), program: build(t, "..", "./examples/tickets"), dir: t.TempDir()}
	b.settings = process.Settings{Store: chainmail.StorePebble,
		Extra: fmt.Sprintf("backup {\n to = %q\n every = \"2s\"\n full = \"8s\"\n keep = \"10s\"\n}\n", b.url(""))}
	b.cluster = startClusterWith(t, b.program, 3, b.settings, nil)
	b.old = b.placement().ClusterID

	others, foreignUpload := b.addOtherFiles()
	b.runScript("cluster load --rate 10 --duration 5s")
	b.runScript("for i in {1..20}; do head -c 1000000 /dev/urandom | cluster kv put large$i -; done") // for several parts
	b.awaitNewBackup()
	early := slices.DeleteFunc(b.store.keys(), func(key string) bool { return slices.Contains(others, key) })
	b.killLeaderDuringBackup(foreignUpload)

	t.Log("the store fails and returns, while the shop sells")
	b.store.kill()
	b.runScript("cluster load --rate 10 --duration 5s")
	b.awaitBackups("the error is shown", func(s *admin.BackupStatus) bool { return s.Error != "" && !s.Last.IsZero() })
	b.store.start()
	want := b.books()
	b.until("the early backups expire", func(context.Context) (bool, string) {
		b.awaitNewBackup()
		return !slices.ContainsFunc(b.store.keys(), func(key string) bool { return slices.Contains(early, key) }), ""
	})

	b.loseDisksAndFound()
	if got := b.books(); got != want {
		t.Errorf("the founded cluster has %q, want %q", got, want)
	}
	for _, m := range b.members {
		b.must(m.Kill())
	}
	kept := slices.Concat(b.store.keys(), others)
	b.restoreIntoEmptyCluster()
	if got := b.books(); got != want {
		t.Errorf("the restored cluster has %q, want %q", got, want)
	}
	b.checkRetentionKeeps(kept)
}

// url returns the destination of the backups, followed by a path.
func (b *backedUpShop) url(path string) string {
	return "s3://backups/shop" + path + "?endpoint=" + b.store.proxy.URL
}

// runScript runs commands of the runbook, with the bucket in place of its directory.
func (b *backedUpShop) runScript(script string) string {
	b.t.Helper()
	script = strings.NewReplacer(`/mnt/backups"`, b.url("")+`"`, "/mnt/backups/$old", b.url("/$old")).Replace(script)
	out, err := shell(b.t, b.dir, "cluster() { "+b.program+` "$@"; }`+"\ntrap - EXIT\n"+script, "old="+b.old,
		"CLUSTER_HTTP_ADDR="+strings.Join(b.endpoints(), ","), "CLUSTER_MEMBERS="+strings.Join(b.set.Join, ","))
	if err != nil {
		b.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return out
}

// books returns the result of the shop's audit.
func (b *backedUpShop) books() string {
	b.t.Helper()
	out := b.runScript("cluster audit")
	result := regexp.MustCompile(`ok: [1-9]\d* cents sold.*`).FindString(out)
	if result == "" {
		b.t.Fatalf("got %s, want an audit with sales", out)
	}
	return result
}

// addOtherFiles puts more than a page of files before the backups in a listing, and begins an upload.
func (b *backedUpShop) addOtherFiles() (keys []string, upload string) {
	keys = []string{"shop/README", "shop/" + strings.Repeat("0", 32) + "/0000000001-20000101T000000Z-full.snap"}
	for i := range 1100 {
		keys = append(keys, fmt.Sprintf("shop/%s/0-%04d.txt", b.old, i))
	}
	for _, key := range keys {
		b.must(b.store.put(b.t.Context(), key))
	}
	upload, err := b.store.core.NewMultipartUpload(b.t.Context(), bucket, "shop/"+b.old+"/video", minio.PutObjectOptions{})
	b.must(err)
	return keys, upload
}

func (b *backedUpShop) killLeaderDuringBackup(foreignUpload string) {
	b.t.Log("the leader is killed during a backup")
	b.store.holdsUpload.Store(true)
	select {
	case <-b.store.held:
	case <-waitContext(b.t).Done():
		b.t.Fatal("no backup begins")
	}
	leader, _ := b.leader()
	killed := slices.DeleteFunc(b.store.uploads(), func(id string) bool { return id == foreignUpload })
	running := b.placement().Delivery.Snapshots
	b.must(leader.Kill())
	b.awaitNewBackup()
	b.runScript(`cluster snapshot verify "/mnt/backups/$old"`)
	b.awaitPlacement("the snapshot has ended", func(p *membership.Placement) bool {
		return !slices.Contains(p.Delivery.Snapshots, running[0])
	})
	if left := b.store.uploads(); len(killed) != 1 || slices.Contains(left, killed[0]) || !slices.Contains(left, foreignUpload) {
		b.t.Errorf("got the uploads %v, want %s and not %v", left, foreignUpload, killed)
	}
	b.must(leader.Start())
	b.awaitReady(b.members...)
}

func (b *backedUpShop) loseDisksAndFound() {
	b.t.Log("all disks are lost")
	for _, m := range b.members {
		b.must(m.Kill())
		b.wipe(m)
		if log, _ := os.ReadFile(m.Log()); bytes.Contains(log, []byte(secretKey)) {
			b.t.Errorf("%s has the secret key", m.Log())
		}
	}
	var voters []string
	for i, m := range b.members {
		b.must(m.Configure(b.settings))
		b.must(m.Start())
		voters = append(voters, fmt.Sprintf("m%d=host%[1]d:8621", i+1), m.ID+"="+m.Cluster)
	}
	b.t.Log(b.runScript(strings.NewReplacer(voters...).Replace(code(b.t, backupPage, lostCluster, "sh"))))
}

func (b *backedUpShop) restoreIntoEmptyCluster() {
	b.t.Log("the same backup is restored into an empty cluster")
	b.cluster = startClusterWith(b.t, b.program, 3, b.settings, nil)
	b.awaitNewBackup()
	b.t.Log(b.runScript(code(b.t, backupPage, restoredCluster, "sh")))
	file := regexp.MustCompile(`using (\S+),`).FindStringSubmatch(b.runScript(`cluster snapshot verify "/mnt/backups/$old" 2>&1`))[1]
	b.runScript("cluster snapshot verify '" + file + "'")
}

// checkRetentionKeeps waits until the cluster deletes one of its own backups.
func (b *backedUpShop) checkRetentionKeeps(kept []string) {
	first := "shop/" + b.placement().ClusterID + "/"
	all := b.store.keys()
	first = all[slices.IndexFunc(all, func(key string) bool { return strings.HasPrefix(key, first) })]
	b.until("the new cluster deletes backups", func(context.Context) (bool, string) {
		b.awaitNewBackup()
		all = b.store.keys()
		return !slices.Contains(all, first), filepath.Base(first) + " is still there"
	})
	for _, key := range kept {
		if !slices.Contains(all, key) {
			b.t.Errorf("%s was deleted", key)
		}
	}
}
