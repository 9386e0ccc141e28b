package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"unicode"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go/logging"
)

// CheckBucket returns an error if the settings have a bucket, and no request to it could be created. It needs no credentials, and
// uses no network.
func CheckBucket(ctx context.Context, s Settings) error {
	if s.Bucket == "" {
		return nil
	}
	if strings.ContainsFunc(s.Region, unicode.IsControl) {
		return errors.New("backup.s3.region contains a control character, such as a line break: remove it")
	}
	// The agent may find its region in its own environment, or in the metadata of its machine.
	region := cmp.Or(s.Region, defaultRegion)
	cfg, err := config.LoadDefaultConfig(ctx, config.WithRegion(region), config.WithLogger(logging.Nop{}),
		config.WithDefaultsMode(aws.DefaultsModeLegacy), config.WithCredentialsProvider(aws.AnonymousCredentials{}))
	if err != nil { // the agent may run as another user, with other files
		cfg = aws.Config{Region: region}
	}
	request := &s3.ListObjectsV2Input{Bucket: &s.Bucket}
	_, err = newClient(ctx, s, cfg).ListObjectsV2(ctx, request, func(o *s3.Options) {
		o.UsePathStyle, o.HTTPClient, o.Retryer = s.beginsWithPathStyle(), dryRun{}, aws.NopRetryer{}
	})
	if errors.Is(err, errDryRun) {
		return nil
	}
	for errors.Unwrap(err) != nil { // the outer errors only name the steps of the SDK
		err = errors.Unwrap(err)
	}
	return fmt.Errorf("backup.s3: no request can be sent with these settings (%w): check region, bucket and addressing_style, "+
		"and set endpoint if the store is not Amazon's", err)
}

var errDryRun = errors.New("the request was not sent")

// dryRun is an HTTP client that sends nothing.
type dryRun struct{}

func (dryRun) Do(*http.Request) (*http.Response, error) { return nil, errDryRun }
