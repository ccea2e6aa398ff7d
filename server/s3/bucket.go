package s3

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"path"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"chainmail/internal/backup/destination"
)

func init() { destination.OpenS3 = open }

const amazon = "https://s3.amazonaws.com"

// bucket is a destination.Store.
//
// It makes the requests of an upload itself. With a stream of unknown length, the library's PutObject
// allocates the largest part at once, and cannot abort the upload after its context has ended.
type bucket struct {
	core         *minio.Core
	transport    *http.Transport
	keys         *chain
	name, prefix string
}

func open(l destination.Location) (destination.Store, error) {
	if err := s3utils.CheckValidBucketName(l.Bucket); err != nil {
		return nil, err
	}
	l.Endpoint = cmp.Or(l.Endpoint, firstVariable("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"))
	endpoint, err := destination.ParseEndpoint(cmp.Or(l.Endpoint, amazon))
	if err != nil {
		return nil, fmt.Errorf("AWS_ENDPOINT_URL: %w", err)
	}
	isSecure := endpoint.Scheme == "https"
	transport, err := minio.DefaultTransport(isSecure)
	if err != nil {
		return nil, err
	}
	keys := &chain{providers: providers(l)}
	core, err := minio.NewCore(endpoint.Host, &minio.Options{Secure: isSecure, Transport: transport,
		Creds:  credentials.New(keys),
		Region: cmp.Or(l.Region, firstVariable("AWS_REGION", "AWS_DEFAULT_REGION"))})
	if err != nil {
		return nil, err
	}
	return &bucket{core: core, transport: transport, keys: keys, name: l.Bucket, prefix: l.Path}, nil
}

func (b *bucket) key(name string) string { return path.Join(b.prefix, name) }

// dirKey returns the prefix of the keys in dir.
func (b *bucket) dirKey(dir string) string { return strings.TrimPrefix(b.key(dir)+"/", "/") }

func (b *bucket) List(ctx context.Context, dir string) ([]destination.Entry, error) {
	prefix := b.dirKey(dir)
	var entries []destination.Entry
	for object := range b.core.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: prefix}) {
		if object.Err != nil {
			return nil, b.keys.redact(object.Err)
		}
		name, isDir := strings.CutSuffix(strings.TrimPrefix(object.Key, prefix), "/")
		entries = append(entries, destination.Entry{Name: name, Bytes: object.Size, IsDir: isDir})
	}
	return entries, ctx.Err() // the library ends a listing silently when ctx does
}

func (b *bucket) ReadAt(ctx context.Context, name string, p []byte, offset int64) error {
	var o minio.GetObjectOptions
	if err := o.SetRange(offset, offset+int64(len(p))-1); err != nil {
		return err
	}
	body, _, _, err := b.core.GetObject(ctx, b.name, b.key(name), o)
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return fs.ErrNotExist
	} else if err != nil {
		return b.keys.redact(err)
	}
	defer body.Close()
	_, err = io.ReadFull(body, p)
	return err
}

func (b *bucket) Delete(ctx context.Context, name string) error {
	return b.keys.redact(b.core.RemoveObject(ctx, b.name, b.key(name), minio.RemoveObjectOptions{}))
}

func (b *bucket) DeleteUploads(ctx context.Context, dir string, matches func(name string) bool) error {
	prefix := b.dirKey(dir)
	// One page suffices, because each round of backups calls this.
	page, err := b.core.ListMultipartUploads(ctx, b.name, prefix, "", "", "", 0)
	for _, u := range page.Uploads {
		if name, isInDir := strings.CutPrefix(u.Key, prefix); err == nil && isInDir && matches(name) {
			err = (&upload{bucket: b, object: u.Key, id: u.UploadID}).Abort(ctx)
		}
	}
	return b.keys.redact(err)
}

func (b *bucket) Close() { b.transport.CloseIdleConnections() }

func (b *bucket) Create(ctx context.Context, name string) (destination.Upload, error) {
	id, err := b.core.NewMultipartUpload(ctx, b.name, b.key(name), minio.PutObjectOptions{})
	return &upload{bucket: b, object: b.key(name), id: id}, b.keys.redact(err)
}

// upload is a multipart upload.
type upload struct {
	bucket     *bucket
	object, id string
	parts      []minio.CompletePart
}

func (u *upload) Append(ctx context.Context, part []byte) error {
	sum := md5.Sum(part) // the checksum that all stores verify; those with object lock require it
	o := minio.PutObjectPartOptions{Md5Base64: base64.StdEncoding.EncodeToString(sum[:]), DisableContentSha256: true}
	number := len(u.parts) + 1
	sent, err := u.bucket.core.PutObjectPart(ctx, u.bucket.name, u.object, u.id, number, bytes.NewReader(part), int64(len(part)), o)
	if err == nil {
		u.parts = append(u.parts, minio.CompletePart{PartNumber: number, ETag: sent.ETag})
	}
	return u.bucket.keys.redact(err)
}

func (u *upload) Commit(ctx context.Context) error {
	_, err := u.bucket.core.CompleteMultipartUpload(ctx, u.bucket.name, u.object, u.id, u.parts, minio.PutObjectOptions{})
	return u.bucket.keys.redact(err)
}

func (u *upload) Abort(ctx context.Context) error {
	err := u.bucket.core.AbortMultipartUpload(ctx, u.bucket.name, u.object, u.id)
	if minio.ToErrorResponse(err).Code == minio.NoSuchUpload {
		return nil
	}
	return u.bucket.keys.redact(err)
}
