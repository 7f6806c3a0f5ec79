# The environment supplies the endpoints of DynamoDB and S3, and the credentials.
terraform {
  backend "s3" {
    bucket         = "states"
    key            = "shop.tfstate"
    dynamodb_table = "locks"
    use_path_style = true

    skip_credentials_validation = true
    skip_metadata_api_check     = true
    skip_requesting_account_id  = true
    skip_s3_checksum            = true
  }
}

# Creating this resource holds the state's lock until the test creates the file "release".
resource "terraform_data" "slow" {
  provisioner "local-exec" {
    command = "touch applying; until [ -e release ]; do sleep 0.1; done"
  }
}
