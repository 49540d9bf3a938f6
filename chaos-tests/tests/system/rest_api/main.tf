variable "kubeconfig" {}

terraform {
  required_providers {
    kubernetes = { source = "registry.terraform.io/hashicorp/kubernetes" }
  }
}

provider "kubernetes" { config_path = var.kubeconfig }

locals {
  namespace = kubernetes_namespace_v1.shop.id
  labels    = { app = "web" }
}

resource "kubernetes_namespace_v1" "shop" {
  metadata { name = "shop" }
}

resource "kubernetes_service_account_v1" "ci" {
  metadata {
    name      = "ci"
    namespace = local.namespace
  }
}

resource "kubernetes_secret_v1" "token" {
  type = "kubernetes.io/service-account-token"
  metadata {
    name        = "ci"
    namespace   = local.namespace
    annotations = { "kubernetes.io/service-account.name" = kubernetes_service_account_v1.ci.metadata[0].name }
  }
}

resource "kubernetes_pod_v1" "one" {
  metadata {
    name      = "one"
    namespace = local.namespace
  }
  spec {
    termination_grace_period_seconds = 1
    container {
      name              = "main"
      image             = "localhost/shell"
      image_pull_policy = "Never"
      command           = ["sleep", "600"]
    }
  }
}

resource "kubernetes_deployment_v1" "web" {
  metadata {
    name      = "web"
    namespace = local.namespace
  }
  spec {
    selector { match_labels = local.labels }
    template {
      metadata { labels = local.labels }
      spec {
        termination_grace_period_seconds = 1
        container {
          name              = "main"
          image             = "localhost/shell"
          image_pull_policy = "Never"
          command           = ["sleep", "600"]
        }
      }
    }
  }
}

resource "kubernetes_service_v1" "web" {
  metadata {
    name      = "web"
    namespace = local.namespace
  }
  spec {
    selector = local.labels
    port { port = 80 }
  }
}

resource "kubernetes_manifest" "job" {
  manifest = {
    apiVersion = "batch/v1"
    kind       = "CronJob"
    metadata   = { name = "report", namespace = "default" }
    spec = {
      schedule = "0 0 1 1 *"
      jobTemplate = { spec = { template = { spec = {
        restartPolicy = "Never"
        containers = [{
          name          = "main"
          image         = "localhost/shell"
          resources     = { limits = { cpu = "500m" } }
          livenessProbe = { tcpSocket = { port = 80 } }
        }]
      } } } }
    }
  }
}
