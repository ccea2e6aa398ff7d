package backup

import (
	"context"
	"crypto/rand"
	"io"
	"regexp"
	"sync"
	"time"

	"chainmail/internal/backup/destination"
	"chainmail/internal/syncx"
)

// A lease is a file beside a backup, by which a reader keeps retention from deleting it. An open file does not
// suffice: a bucket has none, and a network file system drops it when another machine deletes it.
const (
	// leaseTTL is how long the leader honors a lease that does not change, such as that of a killed reader.
	leaseTTL           = time.Hour
	leaseRenewInterval = 10 * time.Minute
	// leaseTimeout bounds the write and the delete of a lease, which a restore waits for.
	leaseTimeout = 10 * time.Second
)

// leasePattern matches the name of a lease, which begins with that of its backup.
var leasePattern = regexp.MustCompile(`^(.+\.snap)\.[A-Z2-7]+\.lease$`)

// lease keeps a lease on b, which is in dir, until release is called. It ignores errors, because a reader need not
// be allowed to write.
func lease(ctx context.Context, dir destination.Location, b Backup) (release func()) {
	dest, err := destination.Open(dir, "")
	if err != nil {
		return nil
	}
	return keepLease(context.WithoutCancel(ctx), dest, b) // ctx may end when Open returns
}

func keepLease(ctx context.Context, dest *destination.Destination, b Backup) (release func()) {
	name := b.Name() + "." + rand.Text() + ".lease"
	renew := func() {
		ctx, done := context.WithTimeout(ctx, leaseTimeout)
		defer done()
		dest.Write(ctx, name, func(w io.Writer) error {
			_, err := io.WriteString(w, rand.Text()) // an ETag changes only with the content
			return err
		})
	}
	renew()
	held, end := context.WithCancel(ctx)
	var renewer sync.WaitGroup
	renewer.Go(func() {
		for syncx.Sleep(held, leaseRenewInterval) {
			renew()
		}
	})
	return func() {
		end()
		renewer.Wait()
		ctx, done := context.WithTimeout(ctx, leaseTimeout)
		defer done()
		dest.Delete(ctx, name)
		dest.Close()
	}
}
