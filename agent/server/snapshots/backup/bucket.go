package backup

import (
	"context"
	"crypto/fips140"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go"
	"github.com/aws/smithy-go/logging"

	"lictor/plural"
)

// answerTime is how long a bucket may take to begin its answer.
const answerTime = time.Minute

// minFIPSSecret makes the key of a signature, which is "AWS4" and the secret, 112 bits long. With fips140=only, a shorter one panics.
const minFIPSSecret = 10

// bucket is a store with the protocol of Amazon S3.
type bucket struct {
	client       *s3.Client
	name, prefix string
	tempDir      string
}

// openBucket looks for the credentials as Amazon's tools do. Each backup calls it, so new credentials need no reload.
func openBucket(ctx context.Context, s Settings, tempDir string) (store, error) {
	ctx, cancel := context.WithTimeout(ctx, listTime)
	defer cancel()
	options := []func(*config.LoadOptions) error{
		config.WithRegion(s.Region),
		config.WithLogger(logging.Nop{}),
		config.WithHTTPClient(awshttp.NewBuildableClient().WithTransportOptions(func(t *http.Transport) {
			t.ResponseHeaderTimeout, t.DisableKeepAlives = answerTime, true
		})),
	}
	if s.Endpoint == "" {
		options = append(options, config.WithEC2IMDSRegion())
	} else {
		options = append(options, config.WithDefaultRegion("us-east-1")) // a signature needs one
	}
	cfg, err := config.LoadDefaultConfig(ctx, options...)
	if err != nil {
		return nil, fmt.Errorf("find the region and the credentials for S3: %w", err)
	}
	// The cause is left out: it can quote the output of a credential_process.
	credentials, err := cfg.Credentials.Retrieve(ctx)
	if err != nil {
		return nil, errors.New("found no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, write ~/.aws/credentials, or give the machine a role")
	}
	if fips140.Enforced() && len(credentials.SecretAccessKey) < minFIPSSecret {
		return nil, fmt.Errorf("the secret key for S3 is too short for fips140=only: use one with at least %s", plural.Count(minFIPSSecret, "character"))
	}
	source := cfg.Credentials
	cfg.Credentials = aws.CredentialsProviderFunc(func(ctx context.Context) (aws.Credentials, error) {
		if renewed, err := source.Retrieve(ctx); err == nil {
			return renewed, nil
		}
		return credentials, nil // the bucket says if they have expired
	})
	client := s3.NewFromConfig(cfg, func(o *s3.Options) {
		if s.Endpoint != "" {
			o.BaseEndpoint, o.UsePathStyle = &s.Endpoint, true
		}
		// Not all servers know the newer checksums, and each backup is read back anyway.
		o.RequestChecksumCalculation, o.ResponseChecksumValidation = aws.RequestChecksumCalculationWhenRequired, aws.ResponseChecksumValidationWhenRequired
	})
	return &bucket{client, s.Bucket, s.Prefix, tempDir}, nil
}

func (b *bucket) key(name string) *string { return aws.String(b.prefix + name) }

func (b *bucket) list(ctx context.Context, prefix string) (map[string]int64, error) {
	sizes := map[string]int64{}
	for pages := s3.NewListObjectsV2Paginator(b.client, &s3.ListObjectsV2Input{Bucket: &b.name, Prefix: b.key(prefix)}); pages.HasMorePages(); {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, b.explain(err)
		}
		for _, o := range page.Contents {
			sizes[strings.TrimPrefix(aws.ToString(o.Key), b.prefix)] = aws.ToInt64(o.Size)
		}
	}
	return sizes, nil
}

// put writes to a temporary file first, because a request must begin with its size and its hash. Except on Windows, the file has no
// name, so that it is also gone if the process is killed.
func (b *bucket) put(ctx context.Context, name string, write func(io.Writer) error) error {
	file, err := os.CreateTemp(b.tempDir, "backup-*.tmp")
	if err != nil {
		return err
	}
	if os.Remove(file.Name()) != nil {
		defer os.Remove(file.Name())
	}
	defer file.Close()
	if err := write(file); err != nil {
		return err
	}
	if _, err := file.Seek(0, io.SeekStart); err != nil {
		return err
	}
	_, err = b.client.PutObject(ctx, &s3.PutObjectInput{Bucket: &b.name, Key: b.key(name), Body: file})
	return b.explain(err)
}

func (b *bucket) get(ctx context.Context, name string) (io.ReadCloser, error) {
	o, err := b.client.GetObject(ctx, &s3.GetObjectInput{Bucket: &b.name, Key: b.key(name)})
	if _, ok := errors.AsType[*types.NoSuchKey](err); ok {
		return nil, fs.ErrNotExist
	}
	if err != nil {
		return nil, b.explain(err)
	}
	return o.Body, nil
}

func (b *bucket) rename(ctx context.Context, from, to string) error {
	source := strings.ReplaceAll((&url.URL{Path: b.name + "/" + b.prefix + from}).EscapedPath(), "+", "%2B")
	if _, err := b.client.CopyObject(ctx, &s3.CopyObjectInput{Bucket: &b.name, Key: b.key(to), CopySource: &source}); err != nil {
		return b.explain(err)
	}
	b.remove(ctx, from) // if it stays, the next backup tries again
	return nil
}

func (b *bucket) remove(ctx context.Context, name string) error {
	_, err := b.client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &b.name, Key: b.key(name)})
	return b.explain(err)
}

// errorCode matches codes such as NoSuchBucket.
var errorCode = regexp.MustCompile(`^([A-Z]+[a-z]+){1,8}$`)

// explain returns an error with the status and the code of an answer, and without its text: servers quote the access key and
// the session token there.
func (b *bucket) explain(err error) error {
	var answer *awshttp.ResponseError
	var refusal smithy.APIError
	var unsent *url.Error
	switch {
	case err == nil:
		return nil
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("the bucket %s has not answered in time", b.name)
	case errors.As(err, &unsent):
		return fmt.Errorf("the bucket %s cannot be reached: %w", b.name, unsent.Err)
	case !errors.As(err, &answer) || answer.HTTPStatusCode() == 0:
		return err
	}
	status := answer.HTTPStatusCode()
	text := fmt.Sprintf("the bucket %s answers %d %s", b.name, status, http.StatusText(status))
	if errors.As(err, &refusal) && errorCode.MatchString(refusal.ErrorCode()) {
		text += " (" + refusal.ErrorCode() + ")"
	}
	switch status {
	case http.StatusOK:
		text += ", and not as S3 does: check backup.s3.endpoint"
	case http.StatusForbidden:
		text += ": check the credentials, and that they may list, read, write and delete"
	case http.StatusMovedPermanently:
		text += ": check backup.s3.region"
	}
	return errors.New(text)
}
