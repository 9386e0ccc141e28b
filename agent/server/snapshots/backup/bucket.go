package backup

import (
	"context"
	"crypto/fips140"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// bucket is a store with the protocol of Amazon S3. Only one goroutine may use it at a time.
type bucket struct {
	settings Settings
	tempDir  string

	client      aws.HTTPClient
	retryer     aws.Retryer
	endpoint    s3.EndpointParameters
	source      aws.CredentialsProvider
	credentials aws.Credentials // the last ones that source has given
	secrets     []string        // all credentials that were used, which no error may show

	// The fields below are learned from the store's responses.
	pathStyle      bool          // the name of the bucket is in the path of a request, and not in its host name
	hasVersions    bool          // the bucket has versioning, so a deletion only hides an object
	hasGenerations bool          // the store is Google's, which names versions in its own way
	skew           time.Duration // how far the store's clock is ahead; set when it refuses a request for clock skew
}

// generationHeader has the generation of an object, which is Google's version number.
const generationHeader = "X-Goog-Generation"

func (b *bucket) key(name string) string { return b.settings.Prefix + name }

func (b *bucket) name(key string) string { return strings.TrimPrefix(key, b.settings.Prefix) }

// objectPage is an answer to ListObjects.
type objectPage struct {
	Contents []struct {
		Key  string
		Size int64
	}
	IsTruncated           bool
	NextContinuationToken string
}

func (b *bucket) list(ctx context.Context, prefix string) (map[string]int64, error) {
	sizes := map[string]int64{}
	query := url.Values{"list-type": {"2"}, "prefix": {b.key(prefix)}}
	for {
		var page objectPage
		if _, err := b.call(ctx, request{permission: "s3:ListBucket", method: http.MethodGet, query: query, into: &page}); err != nil {
			return nil, err
		}
		countBefore := len(sizes)
		for _, o := range page.Contents {
			sizes[b.name(o.Key)] = o.Size
		}
		switch token := page.NextContinuationToken; {
		case !page.IsTruncated:
			return sizes, nil
		case token != "" && token != query.Get("continuation-token"):
			query.Set("continuation-token", token)
		case token == "" && len(sizes) > countBefore: // the store supports only version 1 of ListObjects
			query.Set("marker", page.Contents[len(page.Contents)-1].Key)
		default:
			return nil, fmt.Errorf("the bucket %s gives only the beginning of its list: lower backup.keep", b.settings.Bucket)
		}
	}
}

// put writes to a temporary file first, because the request headers need the size and the checksum of the body. Except
// on Windows, the file is unlinked at once, so that it is gone even if the process is killed. If write fails, nothing
// is sent.
func (b *bucket) put(ctx context.Context, name string, write func(io.Writer) error) error {
	file, err := os.CreateTemp(b.tempDir, "backup-*.tmp")
	if err != nil {
		return err
	}
	if os.Remove(file.Name()) != nil { // Windows cannot remove an open file
		defer os.Remove(file.Name())
	}
	defer file.Close()
	// Object Lock demands a checksum, and MD5 is the only one that all stores support. It detects damage, and is no
	// security measure.
	checksum, checksumHeader := md5.New(), "Content-Md5"
	if fips140.Enforced() {
		checksum, checksumHeader = sha256.New(), "X-Amz-Checksum-Sha256"
	}
	signedHash := sha256.New() // for the signature of the request
	var size counter
	if err := write(io.MultiWriter(file, checksum, signedHash, &size)); err != nil {
		return err
	}
	header := b.uploadHeader()
	header.Set(checksumHeader, base64.StdEncoding.EncodeToString(checksum.Sum(nil)))
	answer, err := b.call(ctx, request{
		permission: "s3:PutObject", method: http.MethodPut, key: b.key(name), header: header,
		upload: &upload{data: file, size: int64(size), sha256: signedHash.Sum(nil)},
	})
	if err != nil {
		return err
	}
	b.hasVersions = b.hasVersions || answer.Header.Get("X-Amz-Version-Id") != ""
	b.hasGenerations = answer.Header.Get(generationHeader) != ""
	return nil
}

// uploadHeader returns the headers that the settings ask for.
func (b *bucket) uploadHeader() http.Header {
	header := http.Header{"Content-Type": {"application/octet-stream"}}
	for name, value := range map[string]string{
		"X-Amz-Server-Side-Encryption":                b.settings.ServerSideEncryption,
		"X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id": b.settings.KMSKeyID,
		"X-Amz-Acl": b.settings.ACL,
	} {
		if value != "" {
			header.Set(name, value)
		}
	}
	return header
}

func (b *bucket) get(ctx context.Context, name string) (io.ReadCloser, error) {
	answer, err := b.call(ctx, request{permission: "s3:GetObject", method: http.MethodGet, key: b.key(name), download: true})
	if refused, ok := errors.AsType[*bucketError](err); ok && refused.code == "NoSuchKey" {
		return nil, fs.ErrNotExist
	}
	if err != nil {
		return nil, err
	}
	return answer.Body, nil
}

func (b *bucket) remove(ctx context.Context, name string) error {
	query := url.Values{}
	if b.hasGenerations { // without its generation, Google would keep the object as an old version
		answer, err := b.call(ctx, request{permission: "s3:GetObject", method: http.MethodHead, key: b.key(name)})
		if err != nil {
			return err
		}
		if generation := answer.Header.Get(generationHeader); generation != "" {
			query.Set("generation", generation)
		}
	}
	answer, err := b.call(ctx, request{permission: "s3:DeleteObject", method: http.MethodDelete, key: b.key(name), query: query})
	if err != nil {
		return err
	}
	if strings.EqualFold(answer.Header.Get("X-Amz-Delete-Marker"), "true") { // the only sign of suspended versioning
		b.hasVersions = true
	}
	return nil
}

// versionPage is an answer to ListObjectVersions.
type versionPage struct {
	Versions            []listedVersion `xml:"Version"`
	DeleteMarkers       []listedVersion `xml:"DeleteMarker"`
	IsTruncated         bool
	NextKeyMarker       string
	NextVersionIDMarker string `xml:"NextVersionIdMarker"`
}

type listedVersion struct {
	Key      string
	ID       string `xml:"VersionId"`
	IsLatest bool
}

// listDeleted lists the deleted files whose names begin with prefix. A bucket with versioning only hides such a file behind a delete
// marker, and keeps its versions. The result has the version IDs by file name. Delete markers come last in each list: if a
// marker were removed first, its file would reappear.
func (b *bucket) listDeleted(ctx context.Context, prefix string) (map[string][]string, error) {
	if !b.hasVersions || b.hasGenerations { // with generations, remove has deleted the file permanently
		return nil, nil
	}
	versions, markers := map[string][]string{}, map[string][]string{} // IDs by file name
	isDeleted := map[string]bool{}
	query := url.Values{"versions": {""}, "prefix": {b.key(prefix)}}
	for more := true; more; {
		var page versionPage
		_, err := b.call(ctx, request{permission: "s3:ListBucketVersions", method: http.MethodGet, query: query, into: &page})
		if refused, ok := errors.AsType[*bucketError](err); ok && refused.status == http.StatusNotImplemented {
			return nil, nil // Cloudflare R2 sends version IDs, and keeps no versions
		}
		if err != nil {
			return nil, err
		}
		for _, v := range page.Versions {
			versions[b.name(v.Key)] = append(versions[b.name(v.Key)], v.ID)
		}
		for _, m := range page.DeleteMarkers {
			markers[b.name(m.Key)] = append(markers[b.name(m.Key)], m.ID)
			if m.IsLatest {
				isDeleted[b.name(m.Key)] = true
			}
		}
		advances := page.NextKeyMarker != query.Get("key-marker") || page.NextVersionIDMarker != query.Get("version-id-marker")
		more = page.IsTruncated && page.NextKeyMarker != "" && advances
		query.Set("key-marker", page.NextKeyMarker)
		query.Del("version-id-marker")
		if page.NextVersionIDMarker != "" { // Amazon refuses an empty one
			query.Set("version-id-marker", page.NextVersionIDMarker)
		}
	}
	deleted := map[string][]string{}
	for name := range isDeleted {
		deleted[name] = append(versions[name], markers[name]...)
	}
	return deleted, nil
}

// removeVersions permanently deletes the given versions of a file, in order. It stops at the first error.
func (b *bucket) removeVersions(ctx context.Context, name string, ids []string) error {
	for _, id := range ids {
		_, err := b.call(ctx, request{
			permission: "s3:DeleteObjectVersion", method: http.MethodDelete, key: b.key(name), query: url.Values{"versionId": {id}},
		})
		if refused, ok := errors.AsType[*bucketError](err); ok && refused.status == http.StatusForbidden && !isRetained(err) {
			refused.locked = b.isLocked(ctx, name, id)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// isLocked reports whether the store says that Object Lock protects a version. Some stores, such as SeaweedFS, refuse to delete
// a locked version with the same error as for a missing permission.
func (b *bucket) isLocked(ctx context.Context, name, id string) bool {
	answer, err := b.call(ctx, request{
		permission: "s3:GetObjectVersion", method: http.MethodHead, key: b.key(name), query: url.Values{"versionId": {id}},
	})
	if err != nil {
		return false
	}
	until, _ := time.Parse(time.RFC3339, answer.Header.Get("X-Amz-Object-Lock-Retain-Until-Date")) // zero without a retention
	return until.After(time.Now().Add(b.skew)) || answer.Header.Get("X-Amz-Object-Lock-Legal-Hold") == "ON"
}
