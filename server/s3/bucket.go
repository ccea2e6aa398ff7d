package s3

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/encrypt"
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
	encryption   encrypt.ServerSide // nil: the bucket's default
}

func open(l destination.Location) (destination.Store, error) {
	if err := s3utils.CheckValidBucketName(l.Bucket); err != nil {
		return nil, err
	}
	l.Endpoint = cmp.Or(l.Endpoint, os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"))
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
		Region: cmp.Or(l.Region, os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION"))})
	if err != nil {
		return nil, err
	}
	// The library would use Amazon's dual-stack host anyway, which the private DNS of a VPC endpoint does not cover.
	core.SetS3EnableDualstack(strings.Contains(endpoint.Host, ".dualstack."))
	b := &bucket{core: core, transport: transport, keys: keys, name: l.Bucket, prefix: l.Path}
	switch l.Encryption {
	case destination.S3Encryption:
		b.encryption = encrypt.NewSSE()
	case destination.KMSEncryption:
		b.encryption, _ = encrypt.NewSSEKMS(l.KMSKey, nil) // it fails only for a context
	}
	return b, nil
}

func (b *bucket) IsInAmazon() bool { return s3utils.IsAmazonEndpoint(*b.core.EndpointURL()) }

// isFromStore reports whether the store has sent an error. The library invents a code for the plain answer of a
// proxy, such as NoSuchKey for any 404.
func isFromStore(e minio.ErrorResponse) bool { return e.XMLName.Local != "" || e.RequestID != "" }

// transferError returns the error of a request that package destination may repeat.
func (b *bucket) transferError(err error) error {
	e := minio.ToErrorResponse(err)
	err = b.keys.redact(err)
	isTransient := e.StatusCode/100 != 4 || e.StatusCode == http.StatusRequestTimeout || e.StatusCode == http.StatusTooManyRequests ||
		slices.Contains([]string{"RequestTimeout", "ExpiredToken", "BadDigest", "IncompleteBody"}, e.Code)
	switch {
	case e.StatusCode == http.StatusNotFound && !isFromStore(e):
		return errors.New("the answer is 404, but not that of an S3 store; check the endpoint and its proxy")
	case e.Code == minio.NoSuchKey:
		return fs.ErrNotExist
	case isTransient:
		return err
	}
	return fmt.Errorf("%w: %w", destination.ErrRefused, err)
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
		entries = append(entries, destination.Entry{Name: name, Bytes: object.Size, Tag: object.ETag, IsDir: isDir})
	}
	return entries, ctx.Err() // the library ends a listing silently when ctx does
}

func (b *bucket) ReadAt(ctx context.Context, name string, p []byte, offset int64) error {
	var o minio.GetObjectOptions
	if err := o.SetRange(offset, offset+int64(len(p))-1); err != nil {
		return err
	}
	body, _, _, err := b.core.GetObject(ctx, b.name, b.key(name), o)
	if err != nil {
		return b.transferError(err)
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
	if err == nil && len(page.Uploads) == 0 {
		// MinIO takes a prefix for a whole key. A policy may forbid this request, so its error does not count.
		page, _ = b.core.ListMultipartUploads(ctx, b.name, "", "", "", "", 0)
	}
	for _, u := range page.Uploads {
		if name, isInDir := strings.CutPrefix(u.Key, prefix); err == nil && isInDir && matches(name) {
			err = (&upload{bucket: b, object: u.Key, id: u.UploadID}).Abort(ctx)
		}
	}
	return b.keys.redact(err)
}

func (b *bucket) Close() { b.transport.CloseIdleConnections() }

func (b *bucket) Create(ctx context.Context, name string) (destination.Upload, error) {
	id, err := b.core.NewMultipartUpload(ctx, b.name, b.key(name), minio.PutObjectOptions{ServerSideEncryption: b.encryption})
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
	return u.bucket.transferError(err)
}

func (u *upload) Commit(ctx context.Context) error {
	_, err := u.bucket.core.CompleteMultipartUpload(ctx, u.bucket.name, u.object, u.id, u.parts, minio.PutObjectOptions{})
	return u.bucket.transferError(err)
}

func (u *upload) Abort(ctx context.Context) error {
	err := u.bucket.core.AbortMultipartUpload(ctx, u.bucket.name, u.object, u.id)
	if minio.ToErrorResponse(err).Code == minio.NoSuchUpload {
		return nil
	}
	return u.bucket.keys.redact(err)
}
